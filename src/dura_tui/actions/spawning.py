"""Actions that make new tasks: start one, and run one again."""

from __future__ import annotations

from datetime import datetime

from dura.actions import spawning
from dura.actions.request import Outcome, Request
from dura.states import LIVE, State
from dura_tui import format as fmt
from dura_tui.actions.action import Action, as_json
from dura_tui.actions.requests import ActionRequest, Target


class _NewTask(Action):
    allows_many = False

    def is_likely(self, target: Target) -> bool:  # noqa: ARG002
        return False

    def told(self, request: ActionRequest, outcome: Outcome, now: datetime) -> str:  # noqa: ARG002
        assert outcome.task is not None
        text = outcome.text.replace(outcome.task.task_id, fmt.short_id(outcome.task.task_id))
        unserved = request.registered is not None and not request.registered.served
        return text + "; no pool that knows it is running" * unserved


class Spawn(_NewTask):
    """Spawns a task by its name."""

    name = "spawn"
    hotkey = "o"
    label = "start task"
    help = "Start a new task, with a form for its parameters"
    title = "Start a task"
    button = "Start"
    whole_store = True

    def prepare(self, request: ActionRequest) -> Request:
        task = spawning.task_arguments(request.task_name, request.params, request.options, request.registered)
        return spawning.Spawn(target=Target(name=request.task_name), tasks=[task])

    def arguments(self, request: ActionRequest) -> tuple[list[str], list[str]]:
        force = ["--force"] if request.registered is None else []
        return [request.task_name], [f"--params={as_json(request.params)}", *_options(request), *force]


class Rerun(_NewTask):
    """Spawns a copy of a task, with edited parameters."""

    name = "rerun"
    hotkey = "O"
    label = "run again"
    help = "Run a task again as a new one, with edited parameters"
    title = "Run again as a new task"
    states = frozenset(State)
    needs = "only a task can run again"

    def why_not(self, target: Target) -> str | None:
        """Some rows do not know the state of their task, which does not matter here."""
        return None if target.task_id else "no task under the cursor"

    def is_likely(self, target: Target) -> bool:
        return target.state == State.COMPLETED

    def effect(self, target: Target) -> str:
        return "It has not ended, so both will run." if target.state in LIVE else ""

    def prepare(self, request: ActionRequest) -> Request:
        return spawning.Rerun(
            target=request.target,
            params=spawning.AS_STORED if request.changes_only else request.params,
            changes=request.params if request.changes_only else None,
            form=None if request.registered is None else request.registered.form,
            options=request.options,
        )

    def arguments(self, request: ActionRequest) -> tuple[list[str], list[str]]:
        given = f"--{'changes' if request.changes_only else 'params'}={as_json(request.params)}"
        return [request.target.task_id or ""], [given, *_options(request)]


def _options(request: ActionRequest) -> list[str]:
    options = request.options
    delay = None if options.delay is None else f"{options.delay:f}".rstrip("0").rstrip(".")
    given = {"key": options.key, "queue": options.queue, "priority": options.priority, "delay": delay}
    return [f"--{name}={value}" for name, value in given.items() if value is not None]
