"""A shop that follows the manual, and the bank and the carrier around it. They keep the ledger."""

import asyncio
from collections import Counter
from contextvars import Context as Variables
from dataclasses import dataclass, field
from random import Random
from typing import ClassVar, Final

from dura import AsyncContext, Dura, GiveUp, RetryStrategy, Step, StepFailed, TaskFailed
from dura.store.claim_state.held_claim import current
from dura.testing import Sandbox
from support.scenarios.kinds import task_of

STYLES: Final = (
    "plain",
    "child",
    "own_key",
    "shared_key",
    "impatient",
    "alerting",
    "wrapping",
    "paying_back",
)
"""The ways in which an order ships. Each is the name of a task."""

TROUBLES: Final = ("outage", "typo above on_failure", "typo below on_failure", "typo in the child")


class DeclinedError(Exception):
    """The bank refuses a card."""


class CrashError(Exception):
    """Ends a function whose worker is to be taken for dead."""


@dataclass
class Order:
    style: str
    fate: str
    """`usual`, `declined`, `sold out`, `cancelled`, or another of the shop's `fates`."""
    task_id: str = ""
    payments: dict[str, list[str]] = field(default_factory=dict)
    """The effects, by the id of the order's task. A requeue after a refund makes a new task, which charges again."""


class Shop:
    styles: tuple[str, ...] = STYLES
    troubles: tuple[str, ...] = TROUBLES
    fates: ClassVar = {
        "usual": 10,
        "declined": 1,
        "sold out": 1,
        "cancelled": 4,
        "cancelled while shipping": 1,
    }
    """The weight of each."""

    def __init__(self, sandbox: Sandbox, kind: str, random: Random) -> None:
        self.sandbox, self._kind, self._random = sandbox, kind, random
        self.app = Dura(
            "shop.db",
            attempts=2,
            retry=RetryStrategy(kind="fixed", base_seconds=5, jitter_factor=0),
            ask_before_undo=True,
        )
        self.orders: list[Order] = []
        self.trouble: str | None = None
        self.story: list[str] = []
        self.seen: Counter[str] = Counter()
        self.doubted: set[str] = set()
        """The payments for which the operator was asked whether they have been shipped."""
        self.refused: dict[str, list[str]] = {}
        """By payment, the task of each repeated shipment that the carrier has refused."""

        @task_of(self.app, kind)
        async def parcel(ctx: AsyncContext, number: int, payment: str) -> None:
            await ctx.sleep("pick", "2h")
            self._reach("in the child")
            await self._ship(ctx, number, payment)

        self._parcel = parcel
        for style in self.styles:
            self._define(style)

    def tell(self, what: str) -> None:
        self.story.append(f"{self.sandbox.now:%a %H:%M} {what}")

    def take(self, order: Order) -> None:
        self.orders.append(order)
        order.task_id = self.app.tasks[order.style].spawn(len(self.orders) - 1).task_id
        self.tell(f"{order}")

    def cancel(self, order: Order) -> None:
        """Customers can cancel only what has not been shipped."""
        if "ship" not in order.payments.get(order.task_id, ()):
            self.tell(f"the customer cancels {order.task_id}")
            self.app.tasks[order.style].handle(order.task_id).cancel()

    def has_shipped(self, number: int, payment: str) -> bool:
        return "ship" in self.orders[number].payments[payment]

    def _define(self, style: str) -> None:
        # An `except` block does not run at a deadline, so an order that refunds there has none.
        undo, deadline = ("release", None) if style == "paying_back" else ("refund", "20h")

        @task_of(self.app, self._kind, name=style, deadline=deadline)
        async def order(ctx: AsyncContext, number: int) -> None:
            payment = ctx.task_id
            await self._pay(ctx, undo, number)
            await ctx.sleep("pack", "1h")
            self._reach("below on_failure")
            try:
                await self._deliver(ctx, style, number)
            except (StepFailed, TaskFailed) as failure:
                if style == "wrapping":
                    raise RuntimeError("the order is incomplete") from failure
                if style == "alerting":
                    await ctx.step("alert", self._book, "alert", number, payment)
                if style == "paying_back":
                    await ctx.step("pay back", self._book, "refund", number, payment)
                raise
            await self._follow_up(ctx)

    async def _pay(self, ctx: AsyncContext, undo: str, number: int) -> None:
        await ctx.step(Step("charge", give_up_on=(DeclinedError,)), self._charge, number, ctx.task_id)
        self._reach("above on_failure")
        ctx.on_failure(undo, self._book, undo, number, ctx.task_id)

    async def _follow_up(self, ctx: AsyncContext) -> None:
        """What an order does after its delivery. In this shop, it ends."""

    async def _deliver(self, ctx: AsyncContext, style: str, number: int) -> None:
        if style in ("plain", "paying_back"):
            await self._ship(ctx, number, ctx.task_id)
            return
        key = {"own_key": f"ship {ctx.task_id}", "shared_key": f"ship {ctx.task_id[-12:]}"}.get(style)
        # A child that has completed runs no undo steps of its own.
        ctx.on_failure("recall parcel", self._recall_if_shipped, number, ctx.task_id)
        child = await ctx.spawn(self._parcel.options(key=key), number, ctx.task_id)
        timeout = "5h" if style == "impatient" else None
        if self._kind == "async":
            await child.aresult(timeout=timeout)
        else:
            child.result(timeout=timeout)

    async def _ship(self, ctx: AsyncContext, number: int, payment: str) -> None:
        if ctx.task_id != payment and number % 2:  # Such a child asks by itself. The others fail.
            ctx.on_failure("unpack", self._book, "unpack", number, payment)
        await ctx.step("ship", self._hand_over, number, payment)
        ctx.on_failure("recall", self._book, "recall", number, payment)

    def _recall_if_shipped(self, number: int, payment: str) -> None:
        if self.has_shipped(number, payment) and "recall" not in self.orders[number].payments[payment]:
            self._book("recall", number, payment)

    def _reach(self, place: str) -> None:
        """Meet the typo at this place, or sometimes crash: the run then writes nothing more, and stays `running`."""
        if self.trouble == f"typo {place}":
            self.tell(adress)  # noqa: F821
        self._crash_sometimes(place, 0.04)

    def _crash_sometimes(self, place: str, chance: float) -> None:
        if self._random.random() < chance:
            claim = current.get()
            self.tell(f"{claim.task.task_id} crashes {place}")
            self.seen["crash"] += 1
            claim.ended = True
            raise CrashError

    def _charge(self, number: int, payment: str) -> None:
        if self.orders[number].fate == "declined":
            self._book("decline", number, payment)
            raise DeclinedError
        self._book("charge", number, payment)

    def _hand_over(self, number: int, payment: str) -> None:
        order = self.orders[number]
        if self.trouble == "outage":
            raise ConnectionError("the carrier is down")
        if order.fate == "sold out":
            raise GiveUp("sold out")
        if order.fate == "cancelled while shipping":
            Variables().run(self.cancel, order)
        self._book("ship", number, payment)

    def _book(self, effect: str, number: int, payment: str) -> None:
        self.tell(f"{effect} {payment}")
        self.seen[effect] += 1
        self.orders[number].payments.setdefault(payment, []).append(effect)


class ShopWithoutRecalls(Shop):
    """Its parcels cannot be called back, and much can go wrong after they have left."""

    ship = Step("ship", irreversible=True)
    # The mark does not govern a refund in an `except` block.
    styles = tuple(each for each in STYLES if each != "paying_back")
    troubles = (*TROUBLES, "lost replies", "no mail", "typo after shipping")
    fates: ClassVar = Shop.fates | {"usual": 6, "cancelled while shipping": 3, "cancelled late": 3}

    def cancel(self, order: Order) -> None:
        self.tell(f"the customer cancels {order.task_id}")
        self.app.tasks[order.style].handle(order.task_id).cancel()

    async def _ship(self, ctx: AsyncContext, number: int, payment: str) -> None:
        async def hand_over(number: int, payment: str) -> None:
            self._hand_over(number, payment)
            await asyncio.sleep(0)

        if ctx.task_id != payment and number % 2:
            ctx.on_failure("unpack", self._book, "unpack", number, payment)
        await ctx.step(self.ship, hand_over if self._kind == "async" else self._hand_over, number, payment)

    def _recall_if_shipped(self, number: int, payment: str) -> None:
        pass

    async def _follow_up(self, ctx: AsyncContext) -> None:
        await ctx.sleep("travel", "3h")
        self._reach("after shipping")
        await ctx.step("receipt", self._mail)

    def _hand_over(self, number: int, payment: str) -> None:
        if not self.has_shipped(number, payment):  # The payment is the idempotency key.
            super()._hand_over(number, payment)
        self._crash_sometimes("while shipping", 0.1)
        if self.trouble == "lost replies":
            self.seen["lost reply"] += 1
            raise TimeoutError("the carrier does not reply")

    def _mail(self) -> None:
        if self.trouble == "no mail":
            raise ConnectionError("the mail server is down")
