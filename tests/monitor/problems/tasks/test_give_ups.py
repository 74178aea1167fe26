"""Refusals, and failed polls that later ones have made up for, are notices. All other failures warn."""

from contextlib import suppress

import pytest

from dura import Context, Dura, DurableEngine, Every, GiveUp, Limit
from dura.monitor.format.cells import plain
from dura.monitor.problems import failed_tasks
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura.store.scheduling import schedules
from dura.store.statistics.time_series import HOURS_KEPT, Period, replace_periods, text_at
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry, seen
from support.stores.stores import Address, rows


class Declined(GiveUp):
    pass


class Shop:
    def __init__(self, engine: DurableEngine, clock: ManualClock, path: Address) -> None:
        self.engine, self.clock, self.path = engine, clock, path

    def end(self, name: str, error: type[Exception] | None, tasks: int = 1) -> None:
        for _ in range(tasks):
            self.engine.spawn_task(name=name, params=None, max_attempts=1)
            task = self.engine.claim_task(worker_id="w", timeout_secs=60)
            if error is None:
                self.engine.complete_run(run_id=task.run_id, result=None)
            else:
                reason = {
                    "type": error.__name__,
                    "message": "no",
                    "exception": {
                        "classes": [f"{each.__module__}:{each.__name__}" for each in error.__mro__]
                    },
                }
                self.engine.fail_run(run_id=task.run_id, reason=reason)

    def failures(self):
        """Without the reminder of failures that are more than a day old."""
        snapshot = seen(self.engine, with_verdict(Want()))
        found = problems(snapshot, snapshot.taken_at)
        return [each for each in found if "failed" in each.kind and each.key != "older failures"]

    def said(self) -> list[str]:
        return [f"{each.severity}: {plain(each.text)}" for each in self.failures()]


@pytest.fixture
def shop(engine: DurableEngine, clock: ManualClock, path: Address) -> Shop:
    return Shop(engine, clock, path)


def test_giving_up_is_a_notice_until_ten_tasks_do_it(shop: Shop) -> None:
    shop.end("charge", Declined)
    assert shop.said() == ["notice: charge gave up once: Declined: no (0s ago)"]
    shop.end("charge", Declined, 8)
    assert shop.said() == ["notice: charge gave up 9 times: Declined: no (0s ago)"]
    shop.end("charge", Declined)
    shop.end("charge", None, 20)
    assert shop.said() == ["warning: charge: 10 tasks failed: Declined: no (within 1s)"]


@pytest.mark.parametrize(
    ("name", "others", "severity"),
    [("charge", 10, "warning"), ("charge", 11, "notice"), ("mail", 11, "warning")],
)
def test_ten_warn_only_among_twenty_spawns_of_their_name(shop: Shop, name, others, severity) -> None:
    shop.end("charge", GiveUp, 5)
    for _ in range(others):
        shop.engine.spawn_task(name=name, params=None)
        shop.engine.claim_task(worker_id="w", timeout_secs=60)
    shop.end("charge", GiveUp, 5)
    assert [line.partition(":")[0] for line in shop.said()] == [severity]


def test_spawns_count_that_only_the_series_still_knows(shop: Shop) -> None:
    began = shop.clock().timestamp()
    for _ in range(10):
        shop.end("charge", GiveUp)
        shop.clock.advance(360)
    rows(
        shop.path,
        "INSERT INTO dura_series (task_name, began_at, ended_at, arrived, most_arrived, completed, failed, "
        "failed_attempts, cancelled, owed, running, waited_seconds, failing_seconds, life_seconds, ran, took) VALUES "
        f"('charge', '{text_at(began)}', '{text_at(began + 3_600)}', 100, 2, 90, 10, 0, 0, 0, 0, 0, 0, 0, '{{}}', '{{}}')",
    )
    assert shop.said() == ["notice: charge gave up 10 times: GiveUp: no (6m ago)"]


def test_more_usual_ones_than_are_read_hide_no_other_failure(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failed_tasks, "_MAX_FAILED_TASKS", 2)
    shop.end("charge", KeyError)
    shop.end("billing", GiveUp)
    shop.clock.advance(3_600)
    shop.end("charge", GiveUp, 2)
    warning, notice = shop.said()
    assert warning.startswith("warning: charge")
    assert "KeyError" in warning
    assert notice.startswith("notice: billing, charge gave up at least 3 times")


def test_the_stored_exception_tells_whether_a_task_gave_up(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch)
    app = Dura(shop.path)
    app.use(shop.engine)

    def decline() -> None:
        raise Declined("no")

    @app.task
    def in_step(ctx: Context) -> None:
        ctx.step("pay", decline)

    @app.task
    def parent(ctx: Context) -> None:
        in_step.spawn().result()

    @app.task
    def grandparent(ctx: Context) -> None:
        parent.spawn().result()

    @app.task(attempts=1)
    def namesake() -> None:
        raise type("GiveUp", (Exception,), {})("dura.errors:GiveUp")

    @app.task(attempts=1)
    def broken_handler() -> None:
        try:
            decline()
        except Declined as error:
            raise KeyError("reason") from error

    with app.workers(1):
        handles = [each.spawn() for each in (grandparent, namesake, broken_handler)]
        wait_until(lambda: all(each.status() == "failed" for each in handles))
    groups = seen(shop.engine, Want(open_failures=True)).open_failures
    assert {name: each.usual for each in groups for name in each.names} == {
        "in_step": True,
        "parent": True,
        "grandparent": True,
        "namesake": False,
        "broken_handler": False,
    }


class Poll:
    """A schedule whose tasks do what the test says."""

    def __init__(self, shop: Shop) -> None:
        self.shop, self.app = shop, Dura(shop.path, attempts=1, ask_before_undo=False)
        self.app.use(shop.engine)

        @self.app.task
        def fetch() -> None:
            raise OSError("no route")

        @self.app.task
        def poll(ctx: Context, currency: str) -> None:
            if "undo" in self.fate:
                ctx.on_failure("refund", int, "x" if self.fate == "broken undo" else "1")
            if self.fate == "child":
                fetch.spawn().result()
            if self.fate != "done":
                raise GiveUp("no") if "give up" in self.fate else OSError("no route")

        self.task = poll
        self.app.add_schedule("rates", Every(300), poll, "EUR")

    def run(self, *fates: str) -> None:
        for self.fate in fates:
            self.shop.clock.advance(300)
            self.shop.engine.database.write(lambda tx: schedules.spawn_due(tx, "rates"))
            with self.app.workers(1):
                wait_until(lambda: not rows(self.shop.path, "SELECT 1 FROM tasks WHERE terminal_at IS NULL"))


@pytest.fixture
def poll(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> Poll:
    hurry(monkeypatch)
    return Poll(shop)


@pytest.mark.parametrize(
    ("fate", "before", "after"),
    [
        ("error", "warning", "notice"),
        ("child", "warning", "notice"),
        ("give up", "warning", "notice"),
        ("give up and undo", "notice", "notice"),
        ("undo", "warning", "warning"),
        ("broken undo", "critical", "critical"),
    ],
)
def test_two_later_polls_make_up_for_a_failed_one_without_undo_steps(shop, poll, fate, before, after) -> None:
    poll.run("done", fate, "done")
    assert {each.severity for each in shop.failures()} == {before}
    poll.run("done")
    assert [each.severity for each in shop.failures()] == [after]


def test_a_poll_with_other_arguments_makes_up_for_nothing(shop: Shop, poll: Poll) -> None:
    poll.run("error")
    poll.app.add_schedule("rates", Every(300), poll.task, "USD")
    poll.run("error", "done", "done")
    warning, notice = shop.said()
    assert warning.startswith("warning: poll")
    assert notice == "notice: poll failed once, and has completed since: OSError: no route (10m ago)"


def test_equal_tasks_without_a_schedule_are_separate_work(shop: Shop) -> None:
    shop.end("charge", KeyError)
    shop.clock.advance(60)
    shop.end("charge", None, 3)
    assert [each.severity for each in shop.failures()] == ["warning"]


@pytest.mark.parametrize("fates", [["undo"], ["undo", "undo"], ["error", "undo"]])
def test_no_advice_is_to_requeue_an_undone_task_however_old(shop: Shop, poll: Poll, fates) -> None:
    poll.run(*fates)
    for seconds in (0, 3_600, 86_400):
        shop.clock.advance(seconds)
        [problem] = [each for each in shop.failures() if each.severity == "warning"]
        assert problem.advice.startswith("acknowledge the failure")
        assert "repeat" in problem.advice
        assert problem.actions == ("acknowledge",)


def test_a_daily_task_warns_when_it_gives_up_for_the_tenth_time(shop: Shop) -> None:
    shown = []
    for _ in range(11):
        shop.clock.advance(86_401)
        shop.end("payout", GiveUp)
        shown += [each.severity for each in shop.failures()]
    assert shown == ["notice"] * 9 + ["warning"] * 2


def test_an_incident_that_is_over_does_not_make_a_later_refusal_warn(shop: Shop) -> None:
    shop.end("payout", GiveUp, 12)
    shop.clock.advance(2 * 86_400)
    shop.end("payout", None, 11)
    shop.end("payout", GiveUp)
    assert [each.severity for each in shop.failures()] == ["notice"]


def test_rare_refusals_stay_a_notice_when_the_tasks_between_them_are_forgotten(shop: Shop) -> None:
    for _ in range(10):
        shop.clock.advance(4 * 86_400)
        shop.end("payout", GiveUp)
    now = shop.clock().timestamp()
    nine_days = Period(now - HOURS_KEPT, now, arrived=9, completed=6, failed=3)
    shop.engine.database.write(lambda tx: replace_periods(tx, "payout", [], [nine_days]))
    assert [each.severity for each in shop.failures()] == ["notice"]


def test_a_deadlock_that_dura_detects_is_no_refusal(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    hurry(monkeypatch)
    app, one = Dura(shop.path), Limit("order", 1)
    app.use(shop.engine)

    @app.task(limit=one)
    def invoice() -> None:
        pass

    @app.task(limit=one)
    def order(ctx: Context) -> None:
        ctx.gather(ctx.spawn(invoice))

    with suppress(GiveUp), app.workers(1):
        handle = order.spawn()
        wait_until(lambda: handle.status() == "failed")
    assert [(each.label, each.severity) for each in shop.failures()] == [("order", "warning")]
