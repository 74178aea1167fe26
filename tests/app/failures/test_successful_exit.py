"""`sys.exit(0)`, with which each command of click or Typer ends, fails at once and gets advice."""

import signal
import sys

import pytest

from dura import AsyncContext, Step, TaskFailed
from support.scenarios.kinds import both_kinds, task_of

ADVICE = "standalone_mode=False"


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize(("code", "is_advised"), [(0, True), (None, True), (2, False), ("", False)])
def test_successful_exit_fails_at_once_with_advice(
    app, sandbox, caplog, done, kind, in_step, code, is_advised
):
    def main() -> None:
        done.append("called")
        sys.exit(code)

    @task_of(app, kind, attempts=2)
    async def newsletter(ctx: AsyncContext) -> None:
        if in_step:
            await ctx.step(Step("send", attempts=2), main)
        else:
            main()

    handle = newsletter.spawn()
    sandbox.advance(60)
    with pytest.raises(TaskFailed) as failure:
        handle.result()
    assert done == ["called"] * (1 if is_advised else 2)
    assert failure.value.kind == "SystemExit"
    assert ADVICE not in failure.value.message
    (last,) = [
        line
        for line in caplog.messages
        if line.startswith(f"newsletter: task {handle.task_id} failed permanently")
    ]
    assert [ADVICE in text for text in (last, str(handle.info().failure_reason))] == [is_advised] * 2


def test_an_exit_from_a_signal_handler_is_retried(app, sandbox, done):
    @app.task
    def report() -> None:
        done.append("began")
        if len(done) == 1:
            signal.raise_signal(signal.SIGTERM)

    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        handle = report.spawn()
        sandbox.advance(60)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert (handle.status(), len(done)) == ("completed", 2)
