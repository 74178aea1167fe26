"""Unfinished work is compared with the usual lives of its name, and its alarm lasts for as long as it is stuck."""

from itertools import count

import pytest

from dura import Context, Dura
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.records import Want
from dura.workers.background.periodic_jobs import Recorder
from support.processes.sandboxes import sandbox_on
from support.stores.pools import seen

pytestmark = pytest.mark.slow

HOUR, DAY = 3_600, 86_400


class Shop:
    """Its orders wait in the way that their argument names."""

    def __init__(self, sandbox):
        self.sandbox, self.app, self.numbers = sandbox, Dura("app.db"), count()

        @self.app.task
        def approve(ctx: Context) -> None:
            ctx.ask("approval", "Ship it?")

        @self.app.task
        def order(ctx: Context, way: str, key: str) -> None:
            if way == "poll":
                ctx.poll("paid", bool, False, every="2h")
            elif way == "loop":
                for turn in count():
                    ctx.sleep(f"pause {turn}", "10m")
            elif way == "ask":
                ctx.ask("approval", "Ship it?")
            elif way == "child":
                approve.spawn().result()
            elif way == "restart":
                ctx.wait_for_event(key, timeout="20m", default=None)
                ctx.restart()
            else:
                ctx.wait_for_event(key, timeout="5h" if way == "timeout" else None, default=None)

        self.task, self.recorder = order, Recorder(self.app.engine)

    def order(self, orders, way="event", **options):
        keys = [f"paid:{next(self.numbers)}" for _ in range(orders)]
        for key in keys:
            self.task.options(**options).spawn(way, key)
        self.sandbox.advance(0)
        return keys

    def pay(self, keys):
        for key in keys:
            self.app.emit(key)
        self.sandbox.advance(1)

    def wait(self, seconds=HOUR, *, paid=0):
        """Let some orders be paid after 20 seconds, and more time pass. Returns what is said of them then."""
        keys = self.order(paid)
        self.sandbox.advance(19)
        self.pay(keys)
        for pause in (60, seconds - 80):
            self.sandbox.advance(pause)
            self.recorder.turn()
        snapshot = seen(self.app.engine, Want(symptoms=True))
        return " ".join(plain(each.text) for each in problems(snapshot, snapshot.taken_at))

    def learn(self):
        assert [self.wait(paid=10) for _ in range(3)] == [""] * 3


@pytest.fixture
def shop(server):
    with sandbox_on(server) as sandbox:
        yield Shop(sandbox)


def test_one_late_event_hides_nothing_and_the_verdict_gives_the_true_wait(shop):
    late = shop.order(1)
    shop.wait(3 * HOUR)
    shop.pay(late)
    shop.learn()
    shop.order(5)
    assert shop.wait().startswith(
        "order is stuck: 5 tasks are late, and the oldest has waited for 1h; usually a task ends in "
    )
    assert "the oldest has waited for 7h;" in shop.wait(6 * HOUR)


def test_the_advice_for_late_events_names_expect_and_cancels_nothing(shop):
    shop.learn()
    shop.order(5)
    shop.wait()
    snapshot = seen(shop.app.engine, Want(symptoms=True))
    [problem] = problems(snapshot, snapshot.taken_at)
    assert (
        "`Expect(finish_within=...)`, which works for an `@app.task` but not for a plain handler"
        in problem.advice
    )
    assert "cancel" not in problem.advice


def test_an_alarm_lasts_for_days_ends_with_the_trouble_and_comes_again(shop):
    shop.learn()
    lost = shop.order(40)
    assert all("40 tasks are late" in shop.wait(DAY, paid=1) for _ in range(4))
    shop.pay(lost)
    assert [shop.wait(paid=1), shop.wait(DAY, paid=1)] == ["", ""]
    shop.order(5)
    assert "5 tasks are late" in shop.wait()


def test_events_that_are_late_every_day_become_usual(shop):
    shop.learn()
    said = []
    for _ in range(4):
        overnight = shop.order(10)
        said.append("stuck" in shop.wait(10 * HOUR))
        shop.pay(overnight)
        shop.wait(14 * HOUR, paid=1)
    assert said == [True, True, True, False]


def test_timeouts_do_not_become_usual(shop):
    shop.learn()
    for _ in range(3):
        shop.order(10, "timeout")
        assert "10 tasks are late" in shop.wait()
        shop.wait(DAY)


def test_timeouts_that_come_every_day_for_a_week_are_timers(shop):
    shop.learn()
    said = []
    for _ in range(8):
        shop.order(10, "timeout")
        shop.wait(paid=1)
        said.append("stuck" in shop.wait(paid=1))
        shop.wait(5 * HOUR)
        shop.wait(17 * HOUR, paid=1)
    assert said == [True] * 7 + [False]


def test_timeouts_that_a_name_has_had_from_the_beginning_are_timers(shop):
    for _ in range(8):
        shop.order(3, "timeout")
        shop.sandbox.advance(1)
        assert shop.wait(paid=6) == ""


@pytest.mark.parametrize("way", ["poll", "restart"])
def test_polls_and_restarts_do_not_renew_the_age_of_a_task(shop, way):
    shop.learn()
    shop.order(4, way)
    assert "4 tasks are late, and the oldest has waited for 3h;" in shop.wait(3 * HOUR, paid=2)


def test_timers_alarm_only_when_the_name_has_stopped_completing(shop):
    shop.learn()
    shop.order(10, "loop")
    assert shop.wait(paid=1) == ""
    shop.order(10, "loop")
    assert "10 tasks are late" in shop.wait()


def test_approvals_overnight_and_delayed_tasks_raise_no_alarm(shop):
    shop.learn()
    shop.order(10, "ask")
    shop.order(10, "child")
    shop.order(10, delay=14 * HOUR)
    assert shop.wait(14 * HOUR + 60) == ""
