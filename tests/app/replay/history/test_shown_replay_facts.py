"""What people see of a real task's writes, unused spawn arguments and stored exceptions."""

from dura import Context, GiveUp, Monitor
from dura.records import Want
from support.stores.stores import rows


class Declined(GiveUp):
    def __str__(self) -> str:
        return "declined"


def look(app, handle):
    with Monitor(app.engine.db_path) as monitor:
        return monitor.snapshot(Want(task_id=handle.task_id, failures=5))


def test_a_requeue_repeats_a_failed_step_but_not_the_write_that_followed_it(sandbox, app, done):
    def charge() -> None:
        if not done:
            raise Declined(48151623)

    @app.task
    def order(ctx: Context) -> None:
        try:
            ctx.step("charge", charge)
        finally:
            done.append(bool(app.emit("tried")))

    handle = order.spawn()
    sandbox.drain()
    seen = look(app, handle)
    assert [(step.name, step.is_step) for step in seen.task.checkpoints] == [
        ("charge", True),
        ("emit('tried')", False),
    ]
    assert "[48151623]" in str(rows(app.engine.db_path, "SELECT state FROM checkpoints"))
    assert "[48151623]" not in repr(seen)
    app.engine.requeue_task(handle.task_id, allow="*")
    handle.result()
    assert done == [True, True]
