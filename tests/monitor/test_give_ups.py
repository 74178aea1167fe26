"""Tasks that give up at the usual share of their name are a notice. All other failures warn."""

from __future__ import annotations

import pytest

from dura import Context, Dura, DurableEngine, GiveUp
from dura.presentation.cells import plain
from dura.presentation.problems.verdict import problems, with_verdict
from dura.records import Want
from dura.store.lifecycle.failure_reasons import of_class
from dura.store.queries import open_failures
from dura.store.upkeep.series import text_at
from support.clocks import ManualClock
from support.pools import hurry, seen
from support.stores import Address, rows
from support.waiting import wait_until


class Declined(GiveUp):
    pass


class Shop:
    def __init__(self, engine: DurableEngine, clock: ManualClock, path: Address) -> None:
        self.engine, self.clock, self.path = engine, clock, path

    def history(self, name: str, hours: list[tuple[int, int]]) -> None:
        """Record how many tasks completed and failed in each of the latest hours."""
        for age, (completed, failed) in enumerate(reversed(hours)):
            ended = self.clock().timestamp() - 1 - age * 3_600
            rows(
                self.path,
                "INSERT INTO dura_series (task_name, began_at, ended_at, arrived, most_arrived, completed, failed, "
                "failed_attempts, cancelled, owed, running, waited_seconds, failing_seconds, life_seconds, ran, took) VALUES "
                f"('{name}', '{text_at(ended - 3_600)}', '{text_at(ended)}', 0, 0, {completed}, {failed}, 0, 0, 0, 0, 0, 0, 0, '{{}}', '{{}}')",
            )

    def end(self, name: str, error: type[Exception] | None, tasks: int = 1) -> None:
        for _ in range(tasks):
            self.engine.spawn_task(name=name, params=None, max_attempts=1)
            task = self.engine.claim_task(worker_id="w", timeout_secs=60)
            if error is None:
                self.engine.complete_run(run_id=task.run_id, result=None)
            else:
                reason = {"type": error.__name__, "message": "no"} | of_class(error, on_purpose=True)
                self.engine.fail_run(run_id=task.run_id, reason=reason)

    def said(self) -> list[str]:
        snapshot = seen(self.engine, with_verdict(Want()))
        found = problems(snapshot, snapshot.taken_at)
        return [f"{each.severity}: {plain(each.text)}" for each in found if each.kind == "failed"]


@pytest.fixture
def shop(engine: DurableEngine, clock: ManualClock, path: Address) -> Shop:
    return Shop(engine, clock, path)


USUAL = [(29, 1)] * 14


def test_the_usual_share_is_a_notice_and_one_well_above_it_warns(shop: Shop) -> None:
    shop.history("charge", USUAL)
    shop.end("charge", Declined, 2)
    assert shop.said() == ["notice: charge gave up 2 times, no more than usual: Declined: no (0s ago)"]
    shop.end("charge", Declined, 4)
    assert shop.said() == ["warning: charge failed 6 times: Declined: no (within 1s)"]


@pytest.mark.parametrize(
    ("history", "error", "severity"),
    [
        pytest.param(USUAL, KeyError, "warning", id="another error"),
        pytest.param([], GiveUp, "warning", id="it only gives up"),
        pytest.param([(29, 1)] * 4 + [(0, 1)] * 25, GiveUp, "warning", id="it has only given up for a day"),
        pytest.param([(30, 0)] * 14, GiveUp, "warning", id="it never did before"),
        pytest.param([(0, 30)] + [(30, 0)] * 13, GiveUp, "warning", id="it only failed in an outage"),
        pytest.param([(1, 0), (0, 1)] * 7, GiveUp, "warning", id="little is known"),
        pytest.param([(10, 20)] * 14, GiveUp, "notice", id="most give up"),
    ],
)
def test_one_failure_is_judged_by_the_history_of_its_name(shop: Shop, history, error, severity: str) -> None:
    shop.history("charge", history)
    shop.end("charge", error)
    assert [line.split()[:2] for line in shop.said()] == [[f"{severity}:", "charge"]]


@pytest.mark.parametrize(("tasks", "severity"), [(1, "notice"), (12, "warning")])
def test_a_new_name_may_give_up_only_rarely(shop: Shop, tasks: int, severity: str) -> None:
    shop.end("charge", None, 20)
    shop.end("charge", GiveUp, tasks)
    assert [line.partition(":")[0] for line in shop.said()] == [severity]


def test_an_hour_of_too_many_warns_after_the_share_is_usual_again(shop: Shop) -> None:
    shop.end("charge", GiveUp, 6)
    shop.clock.advance(2 * 3_600 + 2)
    shop.history("charge", [*USUAL, (0, 6), (290, 10), (290, 10)])
    shop.end("charge", GiveUp)
    assert shop.said() == [
        "warning: charge failed 6 times earlier, most recently 2h ago: GiveUp",
        "notice: charge gave up once, no more than usual: GiveUp: no (0s ago)",
    ]


def test_more_usual_ones_than_are_read_hide_no_other_failure(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_failures, "_MOST", 2)
    shop.end("charge", KeyError)
    shop.end("billing", GiveUp)
    shop.clock.advance(3_600)
    shop.history("charge", USUAL)
    shop.end("charge", GiveUp, 2)
    warning, notice = shop.said()
    assert (
        warning
        == "warning: billing, charge failed at least 2 times earlier, most recently 1h ago: GiveUp, KeyError"
    )
    assert notice.startswith("notice: charge gave up at least 2 times")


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

    for name in app.tasks:
        shop.history(name, USUAL)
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
