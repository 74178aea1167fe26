"""What becomes of the children of a failed task before its undo steps run: `undo_cancels_children`."""

from __future__ import annotations

from collections.abc import Sequence

from dura.app.declaring.steps import Undo
from dura.app.replay.failures import is_for_good
from dura.app.running.run import TaskRun
from dura.log import logger_of
from dura.records.outcomes import Ending

logger = logger_of("dura.app")


def times_out_beside_children(run: TaskRun, raised: BaseException) -> bool:
    """Whether further attempts would only replay a timeout, while the children that are to be cancelled do their work."""
    cancels = run.definition.undo_cancels_children and run.replay.takes_back_steps()
    return cancels and is_for_good(raised, ()) and any(run.store.awaited_children().values())


def stop_children(run: TaskRun, ending: Ending, undos: Sequence[Undo]) -> None:
    """Cancel the children that a task has waited for, as far as it may, and warn of the others."""
    if ending.is_cancelled or all(run.replay.is_exit(undo.step) for undo in undos):
        return
    cancels, children = run.definition.undo_cancels_children, run.store.awaited_children()
    run.store.cancel_children([child for child, is_own in children.items() if cancels and is_own])
    left = [child for child, is_own in children.items() if not (cancels and is_own)]
    if left and ending.is_intact:
        logger.warning(
            "%s: task %s undoes its steps, but its child %s%s, which it has waited for, goes on. Stop it with `dura cancel`. "
            "undo_cancels_children=True does that for children that have no key, or ctx.task_id in their key.",
            *(run.claim.task.name, run.task_id, left[0], f" (one of {len(left)})" if left[1:] else ""),
        )
