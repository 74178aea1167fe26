"""The list of schedules."""

from __future__ import annotations

from datetime import datetime

from dura.display import printable
from dura.filters import quoted
from dura.lists.schedules import SCHEDULES
from dura.records import ScheduleRow
from dura.reserved import schedule_key
from dura_tui.views.filtered import FilteredView
from dura_tui.views.view import View


class SchedulesView(FilteredView[ScheduleRow]):
    """The schedules that workers have registered."""

    TABLE = SCHEDULES
    ORDER = "by name"
    ABOUT = (
        "LAST is the latest task of a schedule, and when it was spawned. RECENT shows the last ten, the latest on the right.",
        "A schedule is overdue if no worker that has it is running.",
        "enter  the schedule's tasks",
    )

    def draw(self, now: datetime) -> None:
        if self.snapshot is not None:
            found = [row for row in self.snapshot.schedules if (self.text or "").lower() in row.name.lower()]
            self.show_records(self.in_order(found), now)
            self.draw_caption(len(found))

    def describe(self) -> str:
        row = self.table.record
        if row is None:
            return ""
        if row.paused_at is not None:
            why = f": {row.paused_reason}" if row.paused_reason else ""
            return printable(f"paused by {row.paused_by or 'a program'}{why}")
        due = f" at {row.next_at:%Y-%m-%d %H:%M:%S} UTC" if row.next_at else ""
        return printable(f"spawns {row.task_name}{due}")

    def open(self) -> None:
        if (row := self.table.record) is not None:
            self.post_message(View.ShowList("tasks", f"key:{quoted(schedule_key(row.name))}"))
