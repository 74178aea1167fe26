"""What people are told about tasks whose work is left undone, and the commands that would do it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from dura.text.display import number, plural, printable, short_id
from dura.text.shell import quoted_path

_FEW: Final = 20
"""So many tasks are named by their short ids. Each of those costs a search, so more get their whole ids."""

_FEW_STEPS: Final = 5
"""So many undo steps are named in a dialog."""

_IN_ONE_COMMAND: Final = 200
"""So many whole ids fit into a command line of Windows."""


def requeue_commands(path: str, task_ids: Sequence[str]) -> str:
    """The command that requeues exactly these tasks, in backticks. Very many need several commands."""
    ids = task_ids if len(task_ids) > _FEW else [short_id(each) for each in task_ids]
    parts = (ids[start : start + _IN_ONE_COMMAND] for start in range(0, len(ids), _IN_ONE_COMMAND))
    return printable(" and ".join(f"`dura requeue {quoted_path(path)} {' '.join(part)}`" for part in parts))


def acknowledging(path: str, can_finish: Mapping[str, bool], *, is_brief: bool = False) -> str:
    """The warning that an acknowledgement ends `work_left`; empty without tasks.

    Args:
        path: The store.
        can_finish: By the id of each task with work left, whether a requeue would finish that work.
        is_brief: Whether there is room only for a few ids.
    """
    if not can_finish:
        return ""
    resumable = [task_id for task_id, can in can_finish.items() if can]
    text = f"{_ends('work_left', len(can_finish))}. The work after the irreversible step is still not done."
    if is_brief and len(resumable) > _FEW:
        text += f" {requeue_commands(path, resumable[:_FEW])} would finish it for the first {_FEW} tasks."
    elif resumable:
        text += f" {requeue_commands(path, resumable)} would finish that work."
    if others := len(can_finish) - len(resumable):
        text += (
            f" {plural(others, 'task')} cannot resume because undo steps have run, so do that work by hand."
        )
    return text


def acknowledging_undo(steps: Mapping[str, Sequence[str]], *, is_brief: bool = False) -> str:
    """The same for `undo_left`. `steps` has the undo steps that are left, by the id of their task."""
    if not steps:
        return ""
    named = [f"{step!r} of {short_id(task_id)}" for task_id, left in steps.items() for step in sorted(left)]
    noun = "step" if len(named) == 1 else "steps"
    if is_brief and len(named) > _FEW_STEPS:
        named[_FEW_STEPS:] = [f"and {number(len(named) - _FEW_STEPS)} more"]
    return printable(
        f"{_ends('undo_left', len(steps))}. dura will not run the undo {noun} {', '.join(named)}, "
        "so do that work by hand if it is still needed."
    )


def _ends(kind: str, tasks: int) -> str:
    return f"Acknowledging clears the `{kind}` warning for {plural(tasks, 'task')}"
