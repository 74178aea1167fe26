"""A shop whose bank finishes a charge after its caller has gone, and whose carrier refuses a repeated key."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context as Variables
from random import Random
from typing import Any, ClassVar, Final
from unittest.mock import patch

from dura import AsyncContext, DurableEngine, GiveUp, Step, current_context
from dura.app.async_handler import AsyncHandler
from dura.db.settlement import Settlement
from dura.store.claim_state.held_claim import Claim, current
from dura.testing import Sandbox
from simulations.orders.shop import DeclinedError, ShopWithoutRecalls

_BANK_SECONDS: Final = 0.03
"""How long a cancelled order waits for the bank, on the machine's clock."""


class HarshShop(ShopWithoutRecalls):
    """Its refund does not block a later charge, so the order of the two is up to dura."""

    troubles = ("outage", "lost replies")
    fates: ClassVar = ShopWithoutRecalls.fates | {"cancelled while paying": 5, "first reply lost": 4}

    def __init__(self, sandbox: Sandbox, kind: str, random: Random) -> None:
        super().__init__(sandbox, kind, random)
        self._late_charges: list[tuple[int, str]] = []

    @contextmanager
    def open(self) -> Iterator[None]:
        """Let async runs be interrupted as in a pool, which a sandbox does not do. Late charges are booked last."""
        run = AsyncHandler.run

        async def interruptible(
            handler: AsyncHandler, engine: DurableEngine, claim: Claim, call: Any
        ) -> Settlement | None:
            self._running = asyncio.create_task(run(handler, engine, claim, call))
            try:
                return await self._running
            except asyncio.CancelledError:
                return None if claim.ended else Settlement.interruption(claim.task)

        with patch.object(AsyncHandler, "run", interruptible):
            yield
        for number, payment in self._late_charges:
            self._book("charge", number, payment)

    async def _pay(self, ctx: AsyncContext, undo: str, number: int) -> None:
        key = current_context().step_key("charge")
        ctx.on_failure(undo, self._refund, number, ctx.task_id, key)
        charge = self._acharge if self._kind == "async" else self._charge
        await ctx.step(Step("charge", give_up_on=(DeclinedError,)), charge, number, ctx.task_id)

    def _charge(self, number: int, payment: str) -> None:
        self._cancels_while_paying(number, payment)
        super()._charge(number, payment)

    async def _acharge(self, number: int, payment: str) -> None:
        if self._cancels_while_paying(number, payment):
            self._running.cancel()
            try:
                await asyncio.sleep(_BANK_SECONDS)
            except asyncio.CancelledError:
                self._late_charges.append((number, payment))
                raise
        super()._charge(number, payment)

    def _cancels_while_paying(self, number: int, payment: str) -> bool:
        order = self.orders[number]
        if cancels := (order.fate, order.task_id) == ("cancelled while paying", payment):
            self.seen[order.fate] += 1
            Variables().run(self.cancel, order)
        return cancels

    def _refund(self, number: int, payment: str, key: str) -> None:
        """The argument `key` tells dura which step this one undoes."""
        if "charge" in self.orders[number].payments.get(payment, ()):
            self._book("refund", number, payment)
        else:
            self.tell(f"the refund of {payment} finds no charge")

    def _hand_over(self, number: int, payment: str) -> None:
        is_repeated = self.has_shipped(number, payment)
        if is_repeated and self.trouble != "lost replies":
            self.tell(f"the carrier refuses the repeated key {payment}")
            self.seen["refused answer" if payment in self.doubted else "refused retry"] += 1
            self.refused.setdefault(payment, []).append(current.get().task.task_id)
            raise GiveUp("this shipment exists")
        super()._hand_over(number, payment)
        if self.orders[number].fate == "first reply lost":
            raise TimeoutError("the carrier does not reply")
