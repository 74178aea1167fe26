"""An outage is a warning while its tasks still have attempts left, and ordinary retries are not."""

import pytest

from dura import Dura, Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.problems.problem import Severity
from dura.records import Want
from dura.testing import Sandbox


@pytest.mark.parametrize(
    ("tasks", "seconds", "another_completes", "warns"),
    [(10, 25, False, True), (9, 25, False, False), (10, 9, False, False), (10, 25, True, False)],
)
def test_an_outage_is_a_warning_whose_advice_saves_the_tasks(tasks, seconds, another_completes, warns):
    app, down = Dura("jobs.db"), [True]

    @app.task
    def mail(is_lucky: bool = False) -> None:
        if down and not is_lucky:
            raise ConnectionError("421")

    with Sandbox() as sandbox:
        mail.spawn(is_lucky=True)
        sandbox.advance(1)
        handles = [mail.spawn() for _ in range(tasks)]
        sandbox.advance(seconds)
        if another_completes:
            mail.spawn(is_lucky=True).result()
        with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
            found = problems(monitor.snapshot(with_verdict(Want())), sandbox.now)
        advice = [
            each.advice for each in found if (each.kind, each.severity) == ("retrying", Severity.WARNING)
        ]
        assert sum("`dura pause`" in each for each in advice) == warns
        app.engine.pause_queue("default")
        sandbox.advance(hours=1)
        down.clear()
        app.engine.resume_queue("default")
        sandbox.drain()
        assert {each.status() for each in handles} == {"completed"}
