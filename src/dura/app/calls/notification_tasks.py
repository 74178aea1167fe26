"""Defines notifications: tasks that dura spawns when another task fails permanently or asks a question."""

import json
from dataclasses import asdict
from typing import Any

from dura.app.definitions.task_definition import Application
from dura.app.task import Task
from dura.base.argument_checks import timeout_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import InvalidValue, Unfit, shown
from dura.store.spawning.spawn_notifications import NoticeKind


@dataclass(frozen=True, kw_only=True, slots=True)
class Notice:
    """The argument of a task that you gave to `app.on_failure` or `app.on_question`.

    Attributes:
        kind: Either `"failure"` or `"question"`.
        task_id: The id of the task that has failed or asks.
        name: The name of that task.
        queue: The queue of that task.
        parent_id: The id of that task's parent, or None.
        step: The name of the step that has failed or asks. It is None if no step caused the failure.
        error: For a failure, the name of the exception's class. For a question, None.
        message: The text of the exception or of the question, with secrets hidden as in the log.
        details: For a question, the `details` that `ctx.ask` was given, with nothing hidden. For a failure, None.
        to: For a question, the `to` that `ctx.ask` was given. For a failure, None.
    """

    kind: NoticeKind
    task_id: str
    name: str
    queue: str
    parent_id: str | None = None
    step: str | None = None
    error: str | None = None
    message: str = ""
    details: Any = None
    to: str | None = None


def rule_for(app: Application, kind: NoticeKind, task: Task[..., [Notice], Any]) -> dict[str, Any]:
    """Check that `task` can receive notices, and return the rule by which the store spawns it."""
    if task.definition.app is not app:
        raise InvalidValue(f"on_{kind} needs a task of {app!r}, not {shown(task)}. Make one with @app.task.")
    sample, definition = Notice(kind=kind, task_id="", name="", queue=""), task.definition
    unfit = f"on_{kind} needs a task with one annotated parameter: def {task.name}(notice: Notice)"
    try:
        new = task.new((sample,), {})
        [parameter] = json.loads(new.params)
        arguments, _ = definition.parameters.load({parameter: asdict(sample)})
    except (TypeError, Unfit) as error:
        raise InvalidValue(unfit) from error
    if arguments[0] != sample:  # Without the annotation `Notice`, the function would get a dict.
        raise InvalidValue(unfit)
    if new.idempotency_key or new.debounce_key or new.delay_seconds or new.not_before or new.meta:
        raise InvalidValue(
            f"on_{kind} spawns {task.name} immediately for each notification, so that task cannot have a "
            "key, a delay, meta or debouncing. If you need these options, spawn a second task from it."
        )
    if new.deadline_seconds != timeout_of(definition.deadline):
        raise InvalidValue(
            f"on_{kind} does not accept a deadline that was set with options(). Use "
            "@app.task(deadline=...) instead."
        )
    return {"name": new.task_name, "parameter": parameter, "queue": new.queue, "priority": new.priority}
