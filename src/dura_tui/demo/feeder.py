"""The demo's load generator, which spawns the tasks and emits the events of an imaginary shop."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import cycle
from random import Random
from typing import Final

from dura import Handle
from dura_tui.demo import shop
from dura_tui.demo.assistant import assistant
from dura_tui.demo.shop import Order, app

_PRODUCTS: Final = ("kettle", "lamp", "notebook", "chair", "desk", "headphones", "bicycle bell", "tent")

_OPEN: Final = 3
"""Number of unpaid orders, and of abandoned baskets, above which the oldest one is paid."""

_QUESTIONS: Final = 5
"""Maximum number of open questions. No task that asks another one is spawned while so many are open."""


@dataclass(slots=True)
class _Chore:
    """A periodic job of the load generator, with its interval and its next due time."""

    every_seconds: float
    do: Callable[[], object]
    due: datetime


class Feeder:
    """Spawns the demo's tasks, about one every three seconds by the engine's clock, which may be simulated."""

    def __init__(self, dice: Random) -> None:
        """Register the periodic jobs that spawn the tasks. All of them are due at once."""
        self._dice = dice
        self._number = 1000
        self._unpaid: deque[str] = deque()
        self._baskets: deque[Handle[str]] = deque()
        self._chores: list[_Chore] = []
        self._questions: Iterator[Callable[[], object]] = cycle(
            (
                lambda: self._order(amount=dice.randint(shop.LARGE, 9_000)),
                lambda: shop.restock.spawn(self._product()),
                lambda: shop.plan_delivery.spawn(self._next("ord")),
            )
        )
        self.every(12, self._order)
        self.every(60, lambda: self._order(by_transfer=True))
        self.every(15, lambda: shop.sync_crm.spawn(self._someone()))
        self.every(900, lambda: shop.sync_crm.spawn(shop.WITHOUT_EMAIL))
        self.every(240, lambda: shop.import_catalog.spawn(dice.choice(shop.SUPPLIERS)))
        self.every(20, self._question)
        self.every(180, lambda: shop.nightly_report.spawn(f"2026-02-{dice.randint(1, 28):02}"))
        self.every(720, lambda: shop.take_stock.spawn("ABC"))
        self.every(45, self._basket)
        self.every(360, self._reviews)
        self.every(14, lambda: shop.rebuild_search.spawn("en", self._product()))
        # No worker has a handler for this task, so that the demo shows a deferred task.
        app.engine.spawn_task(name="send_sms", queue="orders", params={"to": "+49 30 901820"})

    def every(self, seconds: float, do: Callable[[], object]) -> None:
        """Add a periodic job, which is due now and then about every `seconds` seconds."""
        self._chores.append(_Chore(every_seconds=seconds, do=do, due=app.engine.now()))

    def hurry(self) -> None:
        """Make every periodic job due now, so that the demo shows every kind of task from the start."""
        for chore in self._chores:
            chore.due = app.engine.now()

    def tick(self, is_stopped: Callable[[], bool] = lambda: False) -> None:
        """Run the periodic jobs that are due. After a gap, such as a suspended laptop, each runs only once."""
        now = app.engine.now()
        for chore in self._chores:
            if chore.due <= now and not is_stopped():
                chore.due = now + timedelta(seconds=chore.every_seconds * self._dice.uniform(0.8, 1.2))
                chore.do()

    def chats(self) -> None:
        """Start two conversations with the assistant. In one of them, the customer asks for a refund."""
        for messages in (("The lamp of ord_1012 is broken.",), ("Hello!", "Where is ord_1007?")):
            chat = assistant.spawn(self._someone())
            for message in messages:
                app.engine.send_message(task_id=chat.task_id, message=message)

    def invoices(self, count: int) -> None:
        """Spawn `count` tasks that send an invoice."""
        for _ in range(count):
            shop.send_invoice.spawn(self._next("ord"), self._dice.randint(8, 900))

    def labels(self, count: int) -> None:
        """Spawn `count` tasks that print a label."""
        for _ in range(count):
            shop.print_label.spawn(self._next("ord"))

    def newsletter(self) -> None:
        """Pause the queue `mail`, and spawn newsletter tasks that wait in it. Do nothing if it is already paused."""
        if app.engine.pause_queue("mail", actor="mia@office", reason="the newsletter has a typo"):
            for _ in range(24):
                shop.send_newsletter.spawn("spring", f"{self._someone()}@mail.example")

    def photos(self, count: int) -> None:
        """Spawn `count` tasks that resize a product's photos."""
        product = self._product().replace(" ", "-")
        for number in range(count):
            shop.resize_photo.spawn(f"{product}-{number}.jpg")

    def _order(self, *, amount: int | None = None, by_transfer: bool = False) -> None:
        order = Order(
            number=self._next("ord"),
            customer=self._someone(),
            amount=amount or self._dice.randint(8, shop.LARGE - 1),
            items=[self._product() for _ in range(self._dice.randint(1, 4))],
            by_transfer=by_transfer,
        )
        shop.charge_order.options(key=order.number).spawn(order)
        if by_transfer:
            self._unpaid.append(order.number)
            if len(self._unpaid) > _OPEN:
                app.emit(f"paid:{self._unpaid.popleft()}", {"bank": "Harbour Bank"})

    def _question(self) -> None:
        """Spawn a task that asks a question, unless enough questions are open already."""
        if len(app.engine.open_questions()) < _QUESTIONS:
            next(self._questions)()

    def _basket(self) -> None:
        """Spawn a delayed reminder for a basket, and cancel the oldest reminder as if its basket had been paid."""
        delay = self._dice.uniform(90, 300)
        self._baskets.append(shop.remind_basket.options(delay=delay).spawn(self._someone()))
        if len(self._baskets) > _OPEN:
            self._baskets.popleft().cancel()

    def _reviews(self) -> None:
        """Spawn more review imports than their rate limit allows at once, so that some must wait."""
        for page in range(1, 16):
            shop.import_reviews.options(meta={"started_by": "mia@office"}).spawn(page)

    def _next(self, kind: str) -> str:
        self._number += 1
        return f"{kind}_{self._number}"

    def _someone(self) -> str:
        return f"cus_{1010 + self._dice.randrange(40)}"

    def _product(self) -> str:
        return self._dice.choice(_PRODUCTS)
