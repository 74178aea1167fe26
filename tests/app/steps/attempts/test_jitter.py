"""The default pauses spread the retries of tasks that have failed together, and are never longer than documented."""

from random import Random

from dura import Context
from dura.app.definitions.step_options import retry_delay


def test_jitter_shortens_a_default_pause_by_up_to_a_fifth(sandbox, app, monkeypatch):
    monkeypatch.setattr(retry_delay, "__kwdefaults__", {"spread": Random(1).uniform})
    calls = {number: [] for number in range(10)}

    def send(number: int) -> None:
        calls[number].append(sandbox.now)
        raise ConnectionError("421")

    @app.task
    def workflow(ctx: Context, number: int) -> None:
        ctx.step("send", send, number)

    for number in calls:
        (workflow if number % 2 else app.task(send, name=f"send {number}")).spawn(number)
    sandbox.advance(seconds=85)
    for attempt, longest in enumerate((1, 4, 16, 64)):
        pauses = {(times[attempt + 1] - times[attempt]).total_seconds() for times in calls.values()}
        assert len(pauses) == len(calls)
        assert 0.8 * longest <= min(pauses) < max(pauses) <= longest
