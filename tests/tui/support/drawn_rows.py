"""A task's waterfall as plain text, without a screen."""

from dura import DurableEngine
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.task.steps import Fact
from dura.monitor.task.time_axis import Inks, TimeAxis
from dura.monitor.task.waterfall import all_spans, waterfall
from dura.records import TaskDetail, Want
from support.stores.clocks import ManualClock


def detail_of(engine: DurableEngine, clock: ManualClock, task_id: str) -> TaskDetail:
    with Monitor(engine.db_path, clock=clock) as monitor:
        detail = monitor.snapshot(Want(task_id=task_id, complete=True)).task
    assert detail is not None
    return detail


def label(fact: Fact) -> str:
    return plain(fact.label).strip()


def bars(
    engine: DurableEngine, clock: ManualClock, task_id: str, width: int, *, with_parts: bool = False
) -> list[tuple[str, str]]:
    """Return the label and the folded bars of each row. With `with_parts`, a row is followed by its parts."""
    detail = detail_of(engine, clock, task_id)
    rows = waterfall(detail, clock())
    axis = TimeAxis([each for row in rows for each in all_spans(row)], detail.task.ended_at or clock(), width)
    shown = [each for row in rows for each in (row, *(row.parts if with_parts else ()))]
    return [(label(row), plain(axis.bars(all_spans(row), Inks(), has_grid=False)).rstrip()) for row in shown]
