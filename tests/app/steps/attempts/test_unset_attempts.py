"""A `Step` without `attempts` leaves them to its application, and reads as the documented default."""

from dataclasses import replace

import pytest

from dura import Context, Dura, Step, StepFailed


@pytest.mark.parametrize(
    ("step", "calls"),
    [
        (Step("call"), 2),
        (replace(Step("other"), name="call"), 2),
        (Step("call", attempts=5), 5),
        (replace(Step("call"), attempts=3), 3),
        (replace(Step("call"), attempts=5), 5),
        (replace(replace(Step("call"), attempts=3), attempts=5), 5),
    ],
    ids=range(6),
)
def test_only_a_step_that_sets_its_attempts_has_its_own(sandbox, done, step, calls):
    app = Dura("app.db", attempts=2)

    @app.task
    def job(ctx: Context) -> None:
        with pytest.raises(StepFailed):
            ctx.step(step, lambda: done.append("call") or 1 / 0)

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), len(done), Step("any").attempts) == ("completed", calls, 5)
