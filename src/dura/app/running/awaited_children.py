"""Deals with the child tasks of a failed or cancelled task before its undo steps run.

The parent's undo steps do not undo the work of its children. With `undo_cancels_children=True`, the children
that the parent waited for are cancelled. A warning names the children whose work remains.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from dura.app.declaring.steps import Undo
from dura.app.replay.failures import is_for_good, is_on_purpose
from dura.app.running.run import TaskRun
from dura.log import logger_of
from dura.records.outcomes import Ending
from dura.store.operations.cancelling import continue_cancelling
from dura.store.operations.repairs.awaited_children import (
    Child,
    cancel,
    cancelled_too_late,
    note_not_undone,
    open_children,
    revived_descendants,
    still_in_doubt,
    was_revived,
)

logger = logger_of("dura.app")

_BATCH: Final = 200
"""How many children one transaction cancels."""

_GOES_ON: Final = (
    "continues. Stop it with `dura cancel`. To cancel such children automatically in future, set "
    "`undo_cancels_children=True`."
)
_SHARED: Final = (
    "continues, because other tasks may share it through its key. If no task needs it, stop it with "
    "`dura cancel`. `undo_cancels_children=True` cancels such a child only if its key contains "
    "`ctx.task_id`."
)
_NOT_AWAITED: Final = (
    "continues, because the parent did not wait for it. If its work is not wanted, stop it with "
    "`dura cancel`."
)
_ORPHAN: Final = (
    "continues, although its own parent has failed. If its work is not wanted, stop it with `dura cancel`."
)
_REVIVED: Final = (
    "was requeued, but its own parent is still cancelled. If its work is not wanted, stop it with "
    "`dura cancel`."
)
_COMPLETED: Final = "has already completed. If its work is not wanted, reverse that work manually."
_IN_DOUBT: Final = (
    "continued after dura asked whether its irreversible step had happened, so that step may have happened "
    "since, or may still happen. Check again once the child has ended."
)
_TOO_LATE: Final = (
    "was cancelled after it had started. A running step may still finish, so manually reverse any work "
    "that the child's own undo steps do not cover."
)


def times_out_beside_children(run: TaskRun, raised: BaseException) -> bool:
    """Whether a task should skip its retries and fail now, so that its child tasks are cancelled sooner.

    This needs `undo_cancels_children=True`, a child that can still be cancelled, and an error that no retry
    would get past. For example, a wait for a child has timed out. Each retry would replay that stored
    timeout, while the child kept working.
    """
    cancels = run.definition.undo_cancels_children and run.replay.takes_back_steps() and not _is_dry(run)
    return cancels and is_for_good(raised, ()) and any(each.may_be_cancelled for each in _children(run))


def stop_children(run: TaskRun, ending: Ending, undos: Sequence[Undo]) -> None:
    """Before the undo steps run, cancel the children that the task waited for, if `undo_cancels_children` is set.

    One warning names the children whose work remains. Every run that executes undo steps calls this, so work
    that a crash has interrupted is finished by the next run.
    """
    if _is_dry(run) or all(run.replay.is_exit(undo.step) for undo in undos):
        return
    store, cancels = run.store, run.definition.undo_cancels_children
    unwanted: list[str] = []
    left: defaultdict[str, list[str]] = defaultdict(list)
    # The stored report names only the first child. So sort first any child that a requeue spawned to replace
    # an awaited one: it does work that the task waited for.
    for child in sorted(_children(run), key=lambda each: not each.is_successor):
        has_escaped = child.is_completed or child.is_orphan or child.is_successor
        if ending.is_cancelled and not (
            has_escaped or store.read(partial(was_revived, task_id=child.task_id))
        ):
            continue  # The parent's cancellation has already dealt with this child.
        if cancels and child.may_be_cancelled and not ending.is_cancelled:
            unwanted.append(child.task_id)
        elif cancels or child.is_awaited or child.is_successor:
            left[_fate(child)].append(child.task_id)
    if (
        cancels
        and ending.is_cancelled
        and (late := store.read(partial(cancelled_too_late, task_id=run.task_id)))
    ):
        left[_TOO_LATE] = late
    if revived := store.read(partial(revived_descendants, task_id=run.task_id)):
        left[_REVIVED] = revived
    if doubted := store.read(partial(still_in_doubt, task_id=run.task_id, ending=ending)):
        left[_IN_DOUBT] = doubted
    if left:
        first = next(iter(left.values()))[0]
        if not store.write(partial(note_not_undone, holder=store.holder, child_id=first)):
            left.clear()
    for start in range(0, len(unwanted), _BATCH):
        if late := store.write(
            partial(cancel, holder=store.holder, children=unwanted[start : start + _BATCH])
        ):
            left[_TOO_LATE] += late
        while store.write(continue_cancelling):
            pass
    if left:
        logger.warning(
            "%s: task %s is running its undo steps, but they do not undo the work of its child tasks. %s",
            *(run.claim.task.name, run.task_id, " ".join(_sentence(*each) for each in left.items())),
        )


def _is_dry(run: TaskRun) -> bool:
    return run.claim.policy is not None and run.claim.policy.is_dry


def _children(run: TaskRun) -> list[Child]:
    error = run.end.error
    # `give_up_on` may be a function. That is application code, which should not run again just for a warning,
    # so only exception classes are used here.
    classes = give_up_on if isinstance(give_up_on := run.definition.give_up_on, type | tuple) else ()
    has_decided = error is not None and is_on_purpose(error, classes)
    return run.store.read(
        partial(open_children, task_id=run.task_id, run_id=run.store.holder.run_id, has_decided=has_decided)
    )


def _fate(child: Child) -> str:
    if child.is_completed:
        return _COMPLETED
    if child.is_orphan:
        return _ORPHAN
    if not child.is_awaited:
        return _NOT_AWAITED
    return _SHARED if child.is_shared else _GOES_ON


def _sentence(fate: str, children: Sequence[str]) -> str:
    others = f" (one of {len(children)})" if len(children) > 1 else ""
    return f"Its child {children[0]}{others} {fate}"
