"""What a dialog calls the task that it is about."""

from __future__ import annotations

from typing import Final

from dura.presentation.cells import plain
from dura.presentation.lists.tasks import task_cell
from dura.presentation.parameters import Differences
from dura.records import Snapshot
from dura_tui import format as fmt
from dura_tui.actions.requests import Target

_LABEL_CELLS: Final = 34


def task_label(target: Target, snapshot: Snapshot | None) -> str:
    """Return the task's label as the snapshot's lists show it, for example `sync ada`.

    If the snapshot does not have the task, the label is its name.
    """
    label = fmt.printable(target.name)
    if snapshot is not None:
        # `snapshot.task` may have been read only for the pane next to a list. So if a list has the task too,
        # the label from that list wins.
        if snapshot.task is not None and snapshot.task.task.task_id == target.task_id:
            label = plain(task_cell(snapshot.task.task, Differences([snapshot.task.task])))
        for runs in (snapshot.endangered, snapshot.approvals, snapshot.sleepers, snapshot.leases):
            for run in (run for run in runs if run.task_id == target.task_id):
                label = fmt.printable(run.name) + plain(Differences(runs).suffix(run))
        tasks = snapshot.tasks.tasks if snapshot.tasks else ()
        for task in (task for task in tasks if task.task_id == target.task_id):
            label = plain(task_cell(task, Differences(tasks)))
    return fmt.clip_middle(label.strip(), _LABEL_CELLS)
