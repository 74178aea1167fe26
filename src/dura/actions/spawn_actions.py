"""Actions that create tasks: spawning tasks by name, and rerunning a task, optionally with other parameters."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final
lazy from difflib import get_close_matches

from dura.actions.action import Action, By, Outcome, Request, Status, Target, as_json, declare, person
from dura.actions.task_request import PlannedRequest, TaskRequest
from dura.base.argument_checks import check_integer, check_name, check_optional_name
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import LIVE, State
from dura.base.text.display import number, plural
from dura.errors import EngineError, InvalidValue
from dura.parsing.durations import exact_duration
from dura.records import RegisteredTask, TaskRef
from dura.redaction import MARK, holds_mark
from dura.values.stored_json import encode
lazy from dura.actions.parameters import fit_parameters, follow_hints, with_secrets
lazy from dura.db.backend import Backend
lazy from dura.engine import DurableEngine
lazy from dura.records.action_previews import Plan
lazy from dura.store.operators import rerun
lazy from dura.store.spawning.idempotency_keys import failed_among, has_other_params
lazy from dura.store.spawning.late_start_warning import late_start, registered_deadlines

AS_STORED: Final = sentinel("AS_STORED")
"""A sentinel for `Rerun.params`, which means that the copy gets the parameters of the original task."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpawnOptions:
    """The operator's options for a spawn or rerun. None means the task's registered or original setting."""

    key: str | None = None
    queue: str | None = None
    priority: int | None = None
    delay: float | None = None
    """Seconds before the task may start."""

    def arguments(self) -> dict[str, Any]:
        """Return the options that are set, as keyword arguments for the engine.

        Raises:
            InvalidValue: An option is out of range.
        """
        if self.delay is not None and not 0 <= self.delay < timedelta.max.total_seconds():
            raise InvalidValue("the delay is negative or too long")
        given = {
            "idempotency_key": check_optional_name(self.key, "the key"),
            "queue": check_optional_name(self.queue, "the queue"),
            "priority": None if self.priority is None else check_integer(self.priority, "the priority"),
            "available_after": None if self.delay is None else timedelta(seconds=self.delay),
        }
        return {name: value for name, value in given.items() if value is not None}


def nearest_names(name: str, known: Collection[str]) -> list[str]:
    """Return suggestions for a mistyped `name`: the known names that contain it, then similarly spelled names."""
    containing = sorted(
        (each for each in known if name.casefold() in each.casefold()), key=lambda each: each != name
    )
    return list(dict.fromkeys([*containing, *get_close_matches(name, known)]))


def task_arguments(
    name: str, params: Any, options: SpawnOptions, registered: RegisteredTask | None
) -> dict[str, Any]:
    """Return the `spawn_task` arguments for one task of a `Spawn` request.

    If workers have registered the task, `params` is checked against its types, and its registered queue and
    priority are the defaults.

    Raises:
        InvalidValue: The parameters are not valid or contain `[hidden]`, or an option is out of range.
    """
    if holds_mark(params):
        raise InvalidValue(f"{MARK} is a placeholder for a redacted value: enter the real value")
    found = {"name": check_name(name, "a task's name"), "params": params}
    if registered is not None:
        found |= {
            "params": fit_parameters(registered.form, follow_hints(registered.form, params)),
            "queue": registered.queue,
            "priority": registered.priority,
        }
    return found | options.arguments()


@declare(
    Action(
        name="spawn",
        hotkey="o",
        label="start task",
        help="Start a new task, with a form for its parameters",
        title="Start a task",
        says="Starts {}",
        verb="start",
        whole_store=True,
        is_rare=True,
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Spawn(Request):
    """Spawn tasks with the target's name, all in one transaction."""

    tasks: Sequence[Mapping[str, Any]]
    """The arguments of each task, as `task_arguments` returns them."""

    def command(self) -> tuple[list[str], list[str]]:
        [task], registered = self.tasks, self.target.registered
        usual = {} if registered is None else {"queue": registered.queue, "priority": registered.priority}
        chosen = {name: value for name, value in task.items() if (name, value) not in usual.items()}
        force = ["--force"] if registered is None else []
        return [task["name"]], [f"--params={as_json(task['params'])}", *_flags(chosen), *force]

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Spawn the tasks. The request is skipped if all their idempotency keys already belong to tasks."""
        engine.database.mute_reused_keys(self.target.name)
        refs = tuple(engine.spawn_many(self.tasks, actor=person(actor), reason=reason))
        delays = (
            task.get("available_after") for task, ref in zip(self.tasks, refs, strict=True) if ref.created
        )
        warning = _late_start(engine, self.target.name, max(filter(None, delays), default=None))
        differing = _differing(engine, self.tasks, refs)
        if len(refs) == 1:
            return _one(engine, refs[0], f"spawned {self.target.name} {refs[0].task_id}", warning, differing)
        created = sum(ref.created for ref in refs)
        text = f"spawned {plural(created, 'task')} named {self.target.name}"
        if created < len(refs):
            text += f"; {number(len(refs) - created)} skipped, since a task with the same key already exists"
        return Outcome(
            text,
            Status.DONE if created else Status.SKIPPED,
            warning=" ".join(filter(None, (warning, _failed_holders(engine, refs)))),
            spawned=refs,
            differing=differing,
        )


@declare(
    Action(
        name="rerun",
        hotkey="O",
        label="run again",
        help="Start a copy, edited or from the selected step",
        title="Run {} again as a new task",
        says="Starts a copy of {}",
        verb="start",
        states=frozenset(State),
        needs="only a task can run again",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Rerun(TaskRequest):
    """Spawn a copy of a task. Parameters that still say `[hidden]` get the original's secret values."""

    params: Any = AS_STORED
    changes: Mapping[str, Any] | None = None
    """Individual parameters by name, which override the same names in `params`."""
    form: str | None = None
    """The JSON Schema of the task's parameters (`RegisteredTask.form`), or None to skip validation."""
    options: SpawnOptions = SpawnOptions()

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        """Refuse only if the row has no task. Any state is fine, even if the row does not know it."""
        return None if target.task_id else "no task under the cursor"

    @classmethod
    def is_likely(cls, target: Target) -> bool:
        return target.state == State.COMPLETED

    @classmethod
    def remark(cls, target: Target, now: datetime) -> str:  # noqa: ARG003
        return "The original task has not ended, so both tasks will run." if target.state in LIVE else ""

    def command(self) -> tuple[list[str], list[str]]:
        option, value = ("changes", self.changes) if self.params is AS_STORED else ("params", self.params)
        return [self.task_id], [f"--{option}={as_json(value)}", *_flags(self.options.arguments())]

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Spawn the copy. The request is skipped if its idempotency key already belongs to a task."""
        options = self.options.arguments()
        copy = dict(options)

        def edit(stored: Any) -> Any:
            copy["params"] = self._edited(stored)
            return copy["params"]

        engine.database.mute_reused_keys(self.target.name)
        ref = engine.rerun_task(self.task_id, edit=edit, actor=person(actor), reason=reason, **options)
        warning = _late_start(engine, self.target.name, options.get("available_after"))
        return _one(
            engine,
            ref,
            f"{self.target.title} runs again as task {ref.task_id}",
            warning,
            _differing(engine, [copy], [ref]),
        )

    def _edited(self, stored: Any) -> Any:
        params = stored if self.params is AS_STORED else with_secrets(self.params, stored)
        if params is None and (self.changes or self.form is not None):
            params = {}
        if self.changes:
            if not isinstance(params, dict):
                raise InvalidValue(
                    "the task's parameters are not a JSON object, so they cannot be changed by name: "
                    "replace them as a whole, as `dura rerun --params` does"
                )
            params = params | with_secrets(dict(self.changes), stored)
        return fit_parameters(self.form, params)


@declare(Rerun.action)
@dataclass(frozen=True, slots=True, kw_only=True)
class RerunFromStep(PlannedRequest):
    """Spawn a copy of a completed task that keeps the steps before `step`."""

    step: str
    options: SpawnOptions = SpawnOptions()

    def command(self) -> tuple[list[str], list[str]]:
        return [self.task_id], [f"--from-step={self.step}", *_flags(self.options.arguments())]

    def plan(self, database: Backend) -> Plan:
        return database.read(lambda connection: rerun.plan(connection, self.task_id, self.step))

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Spawn the copy. The request is skipped if its idempotency key already belongs to a task."""
        options = self.options.arguments()
        ref = engine.rerun_task(
            self.task_id, from_step=self.step, actor=person(actor), reason=reason, **options
        )
        warning = _late_start(engine, self.target.name, options.get("available_after"))
        return _one(
            engine,
            ref,
            f"{self.target.title} runs again from step {self.step!r} as task {ref.task_id}",
            warning,
        )


def _late_start(engine: DurableEngine, name: str | None, delay: timedelta | None) -> str:
    """Return a warning if `delay` reaches the task's registered deadline, or else an empty string."""
    if name and delay:
        with suppress(EngineError):  # The spawn has succeeded, so do not fail over a warning.
            deadline = engine.database.read(registered_deadlines).get(name)
            return late_start(name, "delay", delay.total_seconds(), deadline)
    return ""


def _differing(
    engine: DurableEngine, tasks: Sequence[Mapping[str, Any]], refs: Sequence[TaskRef]
) -> tuple[int, ...]:
    """Return the indexes of the tasks that were not created, because a task with other parameters has the key."""
    skipped = [
        (index, task["idempotency_key"], encode(task["params"], "the parameters"))
        for index, (task, ref) in enumerate(zip(tasks, refs, strict=True))
        if not ref.created
    ]
    if not skipped:
        return ()
    return engine.database.read(
        lambda connection: tuple(
            index for index, key, params in skipped if has_other_params(connection, key, params)
        )
    )


def _failed_holders(engine: DurableEngine, refs: Sequence[TaskRef]) -> str:
    """Return a warning if failed tasks have the keys of some spawns, or else an empty string."""
    holders = sorted({ref.task_id for ref in refs if not ref.created})
    failed = engine.database.read(lambda connection: failed_among(connection, holders)) if holders else []
    if len(failed) > 1:
        return (
            f"{number(len(failed))} tasks that have these keys have failed, such as {failed[0]}. To try them "
            "again, requeue them."
        )
    return (
        f"task {failed[0]} already has this key, and has failed. To try it again, requeue it."
        if failed
        else ""
    )


def _one(
    engine: DurableEngine, ref: TaskRef, text: str, warning: str, differing: tuple[int, ...] = ()
) -> Outcome:
    if not ref.created:
        other = ", with other parameters" if differing else ""
        text = f"task {ref.task_id} already has this key{other}: nothing was spawned"
        warning = _failed_holders(engine, [ref])
    status = Status.DONE if ref.created else Status.SKIPPED
    return Outcome(text, status, warning=warning, task=ref, spawned=(ref,), differing=differing)


def _flags(arguments: Mapping[str, Any]) -> list[str]:
    """Convert the engine's spawn arguments to the options `--key`, `--queue`, `--priority` and `--delay`."""
    delay = arguments.get("available_after")
    given = {
        "key": arguments.get("idempotency_key"),
        "queue": arguments.get("queue"),
        "priority": arguments.get("priority"),
        "delay": None if delay is None else exact_duration(delay.total_seconds()),
    }
    return [f"--{name}={value}" for name, value in given.items() if value is not None]
