"""The copy of a scheduled task works for the same due time, but does not belong to the schedule."""

import pytest

from dura import Context, Cron


@pytest.mark.parametrize("key", [None, "again"])
def test_copy_keeps_the_due_time(app, sandbox, done, key):
    @app.task
    def report(ctx: Context) -> None:
        done.append((ctx.task_id, ctx.scheduled_for))

    app.schedule("nightly", Cron("0 2 * * *"), report)
    sandbox.add(app)
    sandbox.advance(days=3)
    original, due = done[0]
    assert due is not None
    copy = app.engine.rerun_task(original, idempotency_key=key)
    other = report.options(key="other").spawn()
    assert not app.engine.rerun_task(original, idempotency_key="other").created
    sandbox.advance(minutes=5)
    assert (dict(done)[copy.task_id], dict(done)[other.task_id]) == (due, None)
