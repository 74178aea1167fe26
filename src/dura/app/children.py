"""Tasks that another one spawns together, one for each item, and what becomes of them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dura.app.handle import failure_of
from dura.app.run import TaskRun
from dura.codec import decode
from dura.errors import InvalidValue, StoreError, TaskFailed, Unfit
from dura.store import children
from dura.store.children import BATCH, Group
from dura.store.outcomes import Stored
from dura.store.transitions import NO_LONGER_HELD
from dura.values.lazy import LazyList

if TYPE_CHECKING:
    from dura.app.task import Task

R = TypeVar("R")


class Outcomes(Generic[R]):
    """What has become of the tasks of `try_map`. Both lists are read from the store when they are used, so they may be long."""

    def __init__(self, results: Sequence[R], failures: Sequence[TaskFailed]) -> None:
        self.results = results
        """What the tasks have returned that completed, in the order of their items."""
        self.failures = failures
        """The others, in the same order. `failure.index` is the place of the item."""

    def __repr__(self) -> str:
        return f"<{len(self.results)} results, {len(self.failures)} failures>"

    def all(self, name: str) -> Sequence[R]:
        """The results.

        Raises:
            TaskFailed: A task has failed. This is the first one's error.
        """
        if not self.failures:
            return self.results
        first = self.failures[0]
        count, total = len(self.failures), len(self.failures) + len(self.results)
        raise TaskFailed(
            f"{count} of the {total} tasks of {name!r} did not complete. The first one: {first}. Requeue them before this task.",
            task_id=first.task_id, kind=first.kind, message=first.message, index=first.index,
        )  # fmt: skip


def spawn_group(
    run: TaskRun, step: str, task: Task[..., ..., Any], items: Iterable[Any], stored: Stored | None
) -> Group:
    """Spawn a task for each item, as far as earlier runs have not done so. `stored`: the step's outcome.

    Raises:
        Unfit: The function has spawned another number of tasks before, so results and items would not match.
    """
    arguments, store = list(items), run.store
    try:
        if stored is None:
            new = [task.new((item,), {}) for item in arguments]
            if any(each.idempotency_key is not None for each in new):
                raise InvalidValue(
                    f"{step!r} spawns many tasks, and a key names one. Leave out options(key=...)"
                )
            stored = store.begin_group(step, len(new), new[:BATCH])
            group, rest = Group.read(run.task_id, step, stored), new[BATCH:]
        else:
            group = Group.read(run.task_id, step, stored)
            if group.size != len(arguments):
                raise Unfit(
                    f"{step!r} has spawned {group.size} tasks, and was called with {len(arguments)} items now. Compute the items in a "
                    "step, so that they are the same each time."
                )
            # A run that only finds out what to undo spawns nothing.
            if run.replaying or result_step(step) in run.kept():
                return group
            done = len(run.engine.database.read(partial(children.members, group=group)))
            rest = [task.new((item,), {}) for item in arguments[done:]]
        for start in range(0, len(rest), BATCH):
            store.continue_group(group, rest[start : start + BATCH])
    except (*NO_LONGER_HELD, StoreError) as error:
        raise run.lose(error) from error
    return group


def result_step(step: str) -> str:
    """The step that waits for what another one has spawned."""
    return f"result of {step}"


def outcomes_of(run: TaskRun, task: Task[..., ..., R], group: Group, end: Stored) -> Outcomes[R]:
    """What has become of a group. `end` names the tasks that did not complete."""
    database, returns = run.engine.database, task.definition.returns
    failed = set(json.loads(end.value or "")["failed"])
    members = database.read(partial(children.members, group=group, failed=failed))
    places = {task_id: index for index, task_id in enumerate(members) if task_id in failed}

    def results(task_ids: Sequence[str]) -> list[R]:
        found = database.read(partial(children.results, task_ids=task_ids))
        return [returns.load(decode(text)) for text in found]

    def failures(task_ids: Sequence[str]) -> list[TaskFailed]:
        found = database.read(partial(children.failures, task_ids=task_ids))
        return [
            failure_of(name, task_id, {"state": state, "value": json.loads(reason)}, places[task_id])
            for task_id, (name, state, reason) in zip(task_ids, found, strict=True)
        ]

    return Outcomes(
        LazyList([task_id for task_id in members if task_id not in failed], results),
        LazyList(list(places), failures),
    )
