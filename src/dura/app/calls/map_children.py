"""Implements `ctx.map` and `ctx.try_map`: spawns a child task for each item, and collects the outcomes."""

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import batched
from typing import Any, Final, NamedTuple

from dura.app.definitions.hooks import AroundSpawn
from dura.app.execution.current_execution import meta_of
from dura.app.execution.execution import Execution
from dura.app.execution.failures.describe_failure import failure_of
from dura.app.execution.stored_values import decoded, missing_parts, placeholder_for, reread_value
from dura.app.replay.failure_policy import calls_of, is_on_purpose, raised_by
from dura.app.replay.placeholders import read_value
from dura.app.replay.replay import SKIPPED
from dura.app.replay.spawn_matching import match_items
from dura.base.reserved_names import end_of_children, result_step
from dura.errors import InvalidValue, TaskFailed, Unfit, mark
from dura.records.step_outcomes import StepRole, Stored, failed_in, of_group
from dura.store.spawning import child_tasks
from dura.store.spawning.child_tasks import BATCH, Group
from dura.store.spawning.new_task import NewTask
from dura.values.lazy_list import LazyList
from dura.values.stored_json import encode
lazy from dura.app.task import Task

_ADVICE: Final = " `dura requeue` on this task tries them again."


class Outcomes[R]:
    """The results and the failures of the tasks that `ctx.try_map` has spawned.

    Both sequences are read from the store when you use them, so they may be long.

    Attributes:
        results: The results of the completed tasks, in the order of their items.
        failures: A `TaskFailed` for each task that did not complete, in the same order. The `index` of that
            error is the position of the task's item.
    """

    def __init__(self, results: Sequence[R], failures: Sequence[TaskFailed]) -> None:
        self.results = results
        self.failures = failures

    def __repr__(self) -> str:
        return f"<{len(self.results)} results, {len(self.failures)} failures>"

    def all(self, name: str) -> Sequence[R]:
        """Return the results if all tasks have completed.

        Args:
            name: What the error's message calls these tasks.

        Raises:
            TaskFailed: A task has failed or was cancelled. The error describes the first such task.
        """
        if not self.failures:
            return self.results
        first = self.failures[0]
        cause = str(first).removesuffix(_ADVICE).removesuffix(".")
        count, total = len(self.failures), len(self.failures) + len(self.results)
        error = TaskFailed(
            f"{count} of the {total} tasks of {name!r} did not complete. The first one: {cause}.{_ADVICE}",
            task_id=first.task_id, kind=first.kind, message=first.message, index=first.index,
        )  # fmt: skip
        raised_by(error, calls_of(first))
        try:
            raise mark(
                error, on_purpose=any(is_on_purpose(each, ()) for each in self.failures)
            ) from first.__cause__
        finally:
            del error  # Break the cycle through the traceback, which would keep the task's variables alive.


class MapCall(NamedTuple):
    """A call of `ctx.map`."""

    name: str
    """The name under which it is stored."""
    is_new: bool
    """Whether it has `new=True`."""
    in_handler: bool
    scope: str
    """The prefix that `ctx.scope` has added to the name."""


class Children[R]:
    """The child tasks of one `ctx.map` call, one for each item.

    Creating an instance spawns the children that earlier runs have not spawned yet. The argument `stored` is
    the stored outcome of the map's step, or None if the task has not made this call before.
    """

    def __init__(
        self,
        run: Execution,
        call: MapCall,
        task: Task[..., ..., R],
        items: Iterable[Any],
        stored: Stored | None,
    ) -> None:
        self._run, self._step, self._task = run, call.name, task
        self._items = list(items)
        self._positions: Sequence[int] = range(len(self._items))
        """For each item, the position of its task in spawn order. A replay may pass the items in another order."""
        with AroundSpawn(task.definition.app.hooks, meta_of(run)) as self._hooks:
            try:
                self._group, rest = self._begin(call) if stored is None else self._resume(stored)
            except Unfit as error:
                raise run.lifecycle.leave_to_others(error) from error
            for more in batched(rest, BATCH, strict=False):
                if not run.is_dry:
                    run.store.write(
                        partial(child_tasks.continue_group, group=self._group, holder=run.holder, more=more)
                    )
        self.wait = run.waits.wanted(
            result_step(call.name), end_of_children(run.task_id, self._group.step), None
        )
        """The wait that ends when all children have ended."""

    def _begin(self, call: MapCall) -> tuple[Group, list[NewTask]]:
        run, step = self._run, self._step
        provenance = run.steps.provenance(step, StepRole.HANDLER if call.in_handler else None)
        if run.steps.new_steps is not None and call.is_new:
            run.steps.new_steps.note_places([step])
        elif run.steps.new_steps is not None:
            run.steps.new_steps.check(step, provenance.role, call.scope)
        new = self._new_tasks(self._items)
        if run.store.dry is not None:
            run.store.dry.pretend_spawn(step)
            stored = run.store.dry.keep(step, of_group(step, len(new)))
        else:
            begin = partial(
                child_tasks.begin_group, parent_id=run.task_id, step=step, holder=run.holder, size=len(new),
                first=new[:BATCH], provenance=provenance,
            )  # fmt: skip
            stored = run.store.guarded(partial(run.store.write_own, begin, spares_claims=False))
            run.store.note_stored({step: stored})
        return Group.read(run.task_id, step, stored), new[BATCH:]

    def _resume(self, stored: Stored) -> tuple[Group, list[NewTask]]:
        run, step, items = self._run, self._step, self._items
        group = Group.read(run.task_id, step, stored)
        advice = "Compute the items in a step, so that they are the same in every replay."
        if group.size != len(items):
            raise Unfit(
                f"step {step!r} spawned {group.size} tasks earlier, but is now called with {len(items)} "
                f"items. {advice}"
            )
        earlier = run.store.read(partial(child_tasks.first_params, group=group))
        dump, what = self._task.definition.parameters.dump, f"an item of {step!r}"
        params = [encode(dump((item,), {}), what) for item in items]
        for text in set(earlier).difference(params):
            decoded(run, text, step, "the params that step {!r} has passed on")
        pairs = match_items(earlier, params, self._task.definition.parameters.reread)
        # A replay that collects undo steps cannot wait for corrected code, and has to get past changed items.
        if len(pairs) < len(earlier) and not (self._task._options.by_position or run.replay.collects_undos):  # noqa: SLF001
            raise Unfit(
                f"the items of step {step!r} have changed since its tasks were spawned. {advice} If the "
                "changed items still describe the same jobs, in the same order, pass "
                "`task.options(by_position=True)`."
            )
        changed = [index for index in range(len(items)) if index not in pairs]
        pairs |= zip(changed, sorted(set(range(len(earlier))).difference(pairs.values())), strict=False)
        rest = [index for index in range(len(items)) if index not in pairs]
        pairs |= {index: position for position, index in enumerate(rest, len(earlier))}
        self._positions = [pairs[index] for index in range(len(items))]
        # A replay that only collects undo steps must not spawn tasks.
        return group, [] if run.replay.collects_undos else self._new_tasks([items[index] for index in rest])

    def _new_tasks(self, items: Sequence[Any]) -> list[NewTask]:
        step, new = self._step, [self._task.new((item,), {}) for item in items]
        if not new:
            return new
        if new[0].idempotency_key is not None:
            raise InvalidValue(
                f"step {step!r} spawns many tasks, but a task key identifies a single task. Remove "
                "options(key=...)"
            )
        if new[0].debounce_key is not None:
            raise InvalidValue(
                f"step {step!r} needs a separate task for each item, but {self._task.name} is debounced, so "
                "several items could be combined into one task. Spawn it in a loop instead."
            )
        meta = self._hooks.begin(new[0], new).meta
        return new if meta == new[0].meta else [each._replace(meta=meta) for each in new]

    def outcomes(self, end: Stored) -> Outcomes[R]:
        """Return the results and failures of the children. `end` is the stored outcome of `self.wait`."""
        run = self._run
        if end is SKIPPED:
            return placeholder_for(run, self.wait.step)  # type: ignore[no-any-return]
        returns, missing = (
            self._task.definition.returns,
            partial(missing_parts, run, f"task {self._task.name}"),
        )
        failed, calls = set(failed_in(end)), (self.wait.step,)
        # These reads may happen after the run has ended, so their errors do not end it.
        spawned = run.database.read(partial(child_tasks.members, group=self._group, failed=failed))
        members = [spawned[position] for position in self._positions]
        places = {task_id: index for index, task_id in enumerate(members) if task_id in failed}

        def results(task_ids: Sequence[str]) -> list[R]:
            decode_in = partial(decoded, run, place="tasks.completed_payload of task {}")
            found = map(
                decode_in, run.database.read(partial(child_tasks.results, task_ids=task_ids)), task_ids
            )
            return [read_value(run.values.unfit, reread_value, run, returns.load, value) for value in found]

        def failures(task_ids: Sequence[str]) -> list[TaskFailed]:
            decode_in = partial(decoded, run, place="runs.failure_reason of task {}")
            found = run.database.read(partial(child_tasks.failures, task_ids=task_ids))
            return [
                raised_by(
                    failure_of(name, task_id, state, decode_in(reason, task_id), places[task_id], missing),
                    calls,
                )
                for task_id, (name, state, reason) in zip(task_ids, found, strict=False)
            ]

        return Outcomes(
            LazyList([task_id for task_id in members if task_id not in failed], results),
            LazyList(list(places), failures),
        )
