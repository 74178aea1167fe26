"""The list of queues."""

from __future__ import annotations

from datetime import datetime

from dura.presentation.lists.queues import QUEUES
from dura.records import QueueRow, TaskQuery
from dura.text.display import printable
from dura.text.letters import contains
from dura_tui.views.filtered import FilteredView
from dura_tui.views.view import View


class QueuesView(FilteredView[QueueRow]):
    """All queues that hold tasks."""

    TABLE = QUEUES
    ORDER = "those with the most ready runs first"
    ABOUT = (
        "READY counts runs that a worker could start now, OLDEST is how long the first of them has waited. "
        "IN and OUT are the tasks that were spawned and that ended in the last minute. If five minutes had at "
        "most ten, their average is shown.",
        "DRAINS IN is when no run will be ready any more, at the current rates. It says grows if more tasks "
        "come than end, and otherwise busy if tasks run or end without shortening the line. If nothing is ready, "
        "it counts the tasks that are waiting for something else, such as a limit. Sleeping says for what.",
        "enter  the queue's tasks",
    )

    def draw(self, now: datetime) -> None:
        if self.snapshot is None:
            return
        found = [row for row in self.snapshot.queues if contains(row.queue, self.text or "")]
        # By the number of digits: queues that are nearly equal do not change places with every task.
        found.sort(key=lambda row: (-len(str(row.ready)) if row.ready else 0, row.queue))
        self.show_records(self.in_order(found), now)
        self.draw_caption(len(found))

    def describe(self) -> str:
        row = self.table.record
        if row is None:
            return ""
        live = row.pending + row.running + row.sleeping
        ended = row.completed + row.failed + row.cancelled
        return printable(f"queue {row.queue}: {live:,} live, {ended:,} ended, {row.failed:,} of them failed")

    def open(self) -> None:
        if (row := self.table.record) is not None:
            self.post_message(View.ListTasks(TaskQuery(queue=row.queue)))
