"""What the monitor shows of an application's one schedule."""

from dura import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.stuck_schedules import schedule_problems
from dura.records import Want


def look(app):
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        return monitor.snapshot(Want(schedules=True, added_schedules=10))


def row(app):
    (found,) = look(app).schedules
    return found


def problems(app):
    return [(each.kind, plain(each.text)) for each in schedule_problems(look(app), app.engine.now())]
