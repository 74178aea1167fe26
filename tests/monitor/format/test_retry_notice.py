"""The notice about tasks that wait to retry a step pairs an error with the attempt that raised it."""

from dataclasses import replace

import pytest

from dura import DurableEngine, Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import RetryingTasks, StepRetry, Want


@pytest.mark.parametrize(
    ("failures", "pauses", "reason", "cause"),
    [
        (2, 0, "OSError: no route", "attempt 2 of 5 failed with OSError: no route"),
        (2, 1, "RetryAfter: busy", "RetryAfter: busy"),
        (0, 1, "RetryAfter: busy", "RetryAfter: busy"),
    ],
)
def test_the_notice_names_only_an_attempt_that_failed_with_its_error(
    engine: DurableEngine, failures: int, pauses: int, reason: str, cause: str
) -> None:
    retry = StepRetry(
        step_name="fetch", failures=failures, pauses=pauses, due_at=None, reason=reason, attempts=5
    )
    waiting = RetryingTasks(name="sync", retry=retry, tasks=10, capped=False)
    with Monitor(engine.db_path, clock=engine.now) as monitor:
        snapshot = replace(monitor.snapshot(with_verdict(Want())), retrying=(waiting,))
    [problem] = problems(snapshot, engine.now())
    assert problem.sentence == f"has 10 tasks that wait to retry step fetch, for example after {cause}"
