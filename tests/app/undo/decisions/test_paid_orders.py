"""A typo or an outage refunds no paid order, and a refusal refunds it once. A ledger outside the store is the judge."""

import logging
from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import timedelta
from typing import Any, Final

import pytest

from dura import AsyncContext, Dura, GiveUp, Handle, RetryStrategy
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

ORDERS: Final = 2

SHIPPED: Final = ("charge", "label", "ship")
REFUNDED: Final = ("charge", "refund")

BUGS: Final = ("between steps", "in a step", "in a child", "above on_failure")


class Shop:
    """An application whose orders are paid at once, and are shipped after a minute."""

    def __init__(self, sandbox: Sandbox, kind: str, **options: Any) -> None:
        self.sandbox, self._kind, self._options = sandbox, kind, options
        self.ledger: dict[int, list[str]] = defaultdict(list)
        self.is_down = False
        self.sold_out: set[int] = set()
        self.deploy()

    def deploy(self, bug: str = "") -> None:
        """Start a new version of the program, which has a typo in this place."""
        self.app = app = Dura("shop.db", **self._options)

        def reach(place: str) -> None:
            if place == bug:
                raise NameError("name 'adress' is not defined")

        def book(entry: str, number: int) -> None:
            self.ledger[number].append(entry)

        def print_label(number: int) -> None:
            reach("in a step")
            if self.is_down:
                raise ConnectionRefusedError("the carrier is down")
            if number in self.sold_out:
                raise GiveUp("sold out")
            book("label", number)

        @task_of(app, self._kind)
        async def ship(ctx: AsyncContext, number: int) -> None:
            reach("in a child")
            await ctx.step("ship", book, "ship", number)

        @task_of(app, self._kind, deadline="1d")
        async def order(ctx: AsyncContext, number: int) -> None:
            await ctx.step("charge", book, "charge", number)
            reach("above on_failure")
            ctx.on_failure("refund", book, "refund", number)
            await ctx.sleep("pack", 60)
            reach("between steps")
            await ctx.step("label", print_label, number)
            await ctx.gather(await ctx.spawn(ship, number))

        self.order = order
        self.sandbox.add(app)

    def take_orders(self, count: int = ORDERS) -> list[Handle[None]]:
        orders = [self.order.spawn(number) for number in range(count)]
        self.sandbox.drain()
        assert self.histories() == {("charge",): count}
        return orders

    def answer_all(self, answer: str) -> int:
        """The operator's one action. Returns how many orders have asked."""
        questions = self.app.engine.open_questions()
        for question in questions:
            self.app.answer(question.task_id, answer, question=question)
        return len(questions)

    def histories(self) -> Counter[tuple[str, ...]]:
        return Counter(map(tuple, self.ledger.values()))

    def refunds(self) -> int:
        return sum(entries.count("refund") for entries in self.ledger.values())


def ends(orders: Iterable[Handle[None]]) -> Counter[str]:
    """Count the orders by their states, and the failed ones by their errors."""
    infos = (each.info() for each in orders)
    return Counter(each.failure_reason["type"] if each.state == "failed" else each.state for each in infos)


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Hundreds of tracebacks would bury a report.


@both_kinds
@pytest.mark.parametrize("bug", BUGS)
def test_orders_that_meet_a_bug_are_shipped_after_the_fix_and_one_action(sandbox, kind, bug):
    shop = Shop(sandbox, kind, ask_before_undo=True, attempts=2)
    orders = shop.take_orders()
    shop.deploy(bug)
    sandbox.advance(hours=3)
    assert (ends(orders), shop.refunds()) == ({"sleeping": ORDERS}, 0)

    shop.deploy()
    assert shop.answer_all("again") == ORDERS
    sandbox.advance(days=2)
    assert (ends(orders), shop.histories()) == ({"completed": ORDERS}, {SHIPPED: ORDERS})


@both_kinds
def test_orders_with_enough_attempts_outlast_an_outage_of_an_hour_without_an_action(sandbox, kind):
    shop = Shop(sandbox, kind, attempts=7, retry=RetryStrategy(kind="fixed", base_seconds=900))
    orders = shop.take_orders()
    shop.is_down = True
    sandbox.advance(hours=1)
    assert shop.histories() == {("charge",): ORDERS}

    shop.is_down = False
    sandbox.advance(days=2)
    assert (ends(orders), shop.histories()) == ({"completed": ORDERS}, {SHIPPED: ORDERS})


@both_kinds
def test_orders_that_ask_outlast_an_outage_of_an_hour_with_one_action(sandbox, kind):
    shop = Shop(sandbox, kind, ask_before_undo=True)
    orders = shop.take_orders()
    shop.is_down = True
    sandbox.advance(hours=1)
    assert shop.histories() == {("charge",): ORDERS}

    shop.is_down = False
    assert shop.answer_all("again") == ORDERS
    sandbox.advance(days=2)
    assert (ends(orders), shop.histories()) == ({"completed": ORDERS}, {SHIPPED: ORDERS})


@both_kinds
def test_refused_cancelled_and_late_orders_are_refunded_once_without_a_question(sandbox, kind):
    shop = Shop(sandbox, kind, ask_before_undo=True)
    orders = shop.take_orders(3)
    shop.sold_out.add(0)
    orders[1].cancel()
    sandbox.advance(minutes=0.5)
    assert shop.histories() == {REFUNDED: 1, ("charge",): 2}

    sandbox.advance(minutes=1)
    assert ends(orders) == {"GiveUp": 1, "cancelled": 1, "completed": 1}
    late = shop.order.spawn(3)
    sandbox.drain()
    sandbox.now += timedelta(days=1)  # No worker runs for a day.
    sandbox.advance(days=2)
    assert ends([late]) == {"DeadlineExceeded": 1}
    assert (shop.answer_all("again"), shop.histories()) == (0, {REFUNDED: 3, SHIPPED: 1})


@both_kinds
@pytest.mark.parametrize("bug", BUGS)
def test_orders_that_are_refused_cancelled_or_late_while_they_ask_are_refunded_once(sandbox, kind, bug):
    shop = Shop(sandbox, kind, ask_before_undo=True, attempts=2)
    orders = refused, cancelled, resumed_and_cancelled, sold_out, late = shop.take_orders(5)
    shop.deploy(bug)
    sandbox.advance(hours=3)
    assert shop.refunds() == 0

    shop.deploy()
    shop.sold_out.add(orders.index(sold_out))
    shop.app.answer(refused, "fail")
    cancelled.cancel()
    shop.app.answer(resumed_and_cancelled, "again")
    resumed_and_cancelled.cancel()
    shop.app.answer(sold_out, "again")
    sandbox.advance(hours=1)
    assert [each.task_id for each in shop.app.engine.open_questions()] == [late.task_id]

    sandbox.advance(days=2)
    assert shop.answer_all("again") == 0
    if bug == "in a child":  # These orders had their labels, so nothing was sold out any more.
        assert ends(orders) == {"TaskFailed": 1, "cancelled": 2, "completed": 1, "DeadlineExceeded": 1}
        assert shop.histories() == {("charge", "label", "refund"): 4, SHIPPED: 1}
    else:
        assert ends(orders) == {"NameError": 1, "cancelled": 2, "GiveUp": 1, "DeadlineExceeded": 1}
        assert shop.histories() == {REFUNDED: 5}


@both_kinds
def test_an_order_that_is_refused_before_its_on_failure_can_be_reached_is_refunded_after_the_fix(
    sandbox, kind
):
    shop = Shop(sandbox, kind, ask_before_undo=True, attempts=2)
    [order] = shop.take_orders(1)
    shop.deploy("above on_failure")
    sandbox.advance(hours=1)
    shop.answer_all("fail")
    sandbox.advance(hours=1)
    assert (ends([order]), shop.refunds()) == ({"sleeping": 1}, 0)

    shop.deploy()
    shop.app.engine.requeue_task(order.task_id)
    sandbox.advance(days=2)
    assert (ends([order]), shop.histories()) == ({"NameError": 1}, {REFUNDED: 1})


@both_kinds
def test_an_order_that_resumes_waits_for_the_task_that_has_replaced_its_child(sandbox, kind):
    app, ledger, is_broken = Dura("shop.db", ask_before_undo=True, attempts=1), [], False
    children = []

    @task_of(app, kind)
    async def ship(ctx: AsyncContext) -> None:
        ctx.on_failure("unpack", ledger.append, "unpack")
        await ctx.sleep("pack", 60)
        if is_broken:
            raise GiveUp("sold out")
        await ctx.step("ship", ledger.append, "ship")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", ledger.append, "refund")
        if is_broken:
            raise NameError("name 'adress' is not defined")
        children.append(child := await ctx.spawn(ship))
        await child.aresult() if kind == "async" else child.result()

    placed = order.spawn()
    sandbox.drain()
    is_broken = True
    sandbox.advance(hours=1)

    is_broken = False
    app.engine.requeue_task(children[0].task_id, allow="*")
    app.answer(placed, "again")
    sandbox.advance(hours=1)
    assert (placed.status(), ledger) == ("completed", ["unpack", "ship"])
