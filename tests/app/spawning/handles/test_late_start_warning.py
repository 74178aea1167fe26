"""A delay or a debounce that reaches the deadline is a warning, once, and never a refusal."""

from datetime import timedelta
from typing import Any

import pytest

from dura import AsyncContext, Context, Debounce, Dura
from dura.testing import Sandbox

pytestmark = pytest.mark.filterwarnings("error")


@pytest.fixture
def remind(app: Dura) -> Any:
    @app.task(deadline="10m")
    def remind(number: int = 0) -> None:
        pass

    return remind


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.partition(" counts")[0] for each in caplog.messages if "fail without starting" in each]


@pytest.mark.parametrize("as_time", [False, True])
def test_many_delayed_spawns_warn_once(
    app: Dura, sandbox: Sandbox, remind: Any, caplog: pytest.LogCaptureFixture, as_time: bool
) -> None:
    delays = [timedelta(minutes=minutes) for minutes in (9, 10, 11, 12)]
    handles = [remind.options(delay=app.engine.now() + each if as_time else each).spawn() for each in delays]
    assert warnings_in(caplog) == ["remind has a delay of 10m, but its deadline of 10m"]
    sandbox.advance(minutes=9)
    sandbox.advance(minutes=9)
    assert [handle.status() for handle in handles] == ["completed", "failed", "failed", "failed"]


def test_the_deadline_of_the_options_counts(remind: Any, caplog: pytest.LogCaptureFixture) -> None:
    remind.options(delay="1d").options(deadline="2d").spawn()
    assert warnings_in(caplog) == []
    remind.options(delay="5m", deadline="1m").spawn()
    assert warnings_in(caplog) == ["remind has a delay of 5m 00s, but its deadline of 1m 00s"]


def test_a_debounce_warns_too(app: Dura, caplog: pytest.LogCaptureFixture) -> None:
    late = app.task(name="late", debounce=Debounce("a", "1h"), deadline="10m")(lambda: None)
    timely = app.task(name="timely", debounce=Debounce("b", "20m"), deadline="30m")(lambda: None)
    expected = ["late has a debounce of 1h, but its deadline of 10m"]
    late.spawn()
    timely.spawn()
    assert warnings_in(caplog) == expected
    timely.options(deadline="15m").spawn()
    assert warnings_in(caplog) == [*expected, "timely has a debounce of 20m, but its deadline of 15m"]


@pytest.mark.parametrize("way", ["child", "async child", "transaction", "schedule"])
def test_other_ways_to_spawn_warn(
    app: Dura, sandbox: Sandbox, remind: Any, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    tomorrow = remind.options(delay="1d")

    @app.task
    def parent(ctx: Context) -> None:
        tomorrow.spawn()

    @app.task
    async def async_parent(ctx: AsyncContext) -> None:
        await tomorrow.aspawn()

    if way == "transaction":
        with app.transaction() as tx:
            tx.spawn(tomorrow)
    elif way == "schedule":
        app.schedule("weekly", "7d", tomorrow)
    else:
        (parent if way == "child" else async_parent).spawn()
        sandbox.drain()
    assert warnings_in(caplog) == ["remind has a delay of 1d, but its deadline of 10m"]
