"""Paid orders that meet a bug, for the tests of what operators see and do."""

from collections import Counter
from copy import copy
from typing import Any

from dura import Context, Dura, DurableEngine, Step, process_task
from support.stores.stores import Address


class Orders:
    """Orders that fail after their charge for as long as there is a `bug`. The ledger counts their effects."""

    def __init__(self, path: Address, engine: DurableEngine) -> None:
        self.engine, self.app = engine, Dura(path, attempts=1)
        self.app.use(engine)
        self.ledger: Counter[str] = Counter()
        self.bug: Exception | None = None
        self.breaks_at_once = False
        """Whether the bug lies before the first step, so that no run comes to the undo step."""

        def effect(what: str) -> None:
            self.ledger[what] += 1

        def meet_bug() -> None:
            if self.bug is not None:
                raise copy(self.bug)

        def order(ctx: Context, number: int) -> None:
            if self.breaks_at_once:
                meet_bug()
            ctx.step("charge", effect, "charge")
            ctx.on_failure("refund", effect, "refund")
            ctx.wait_for_event("packed")
            meet_bug()
            ctx.step("ship", effect, "ship")

        def boxed(ctx: Context, number: int) -> None:
            ctx.step("charge", effect, "charge")
            ctx.on_failure("refund", effect, "refund")
            ctx.step("box", meet_bug)
            ctx.step("ship", effect, "ship")

        def log_in(ctx: Context, number: int) -> None:
            ctx.ask("account", "Which account?", dict[str, str])

        def pay(ctx: Context, number: int) -> None:
            ctx.step(Step("transfer", once=True), meet_bug)

        def approve(ctx: Context, number: int) -> None:
            if ctx.ask("go", "Go on?"):
                ctx.step("approved", effect, "approved")

        self.tasks: dict[str, Any] = {
            "order": self.app.task(name="order")(order),
            "hasty": self.app.task(name="hasty", ask_before_undo=False)(order),
            "boxed": self.app.task(name="boxed")(boxed),
            "log_in": self.app.task(name="log_in")(log_in),
            "pay": self.app.task(name="pay")(pay),
            "approve": self.app.task(name="approve")(approve),
        }

    def run(
        self, count: int, bug: Exception | None, name: str = "order", *, at_once: bool = False
    ) -> list[str]:
        """Let so many tasks meet a bug, correct it, and return their ids."""
        self.bug = bug
        ids = [self.tasks[name].spawn(number).task_id for number in range(count)]
        self.drain()
        self.breaks_at_once = at_once
        self.engine.emit_event(event_name="packed")
        self.drain()
        self.bug, self.breaks_at_once = None, False
        return ids

    def drain(self) -> None:
        """Run all tasks that are due."""
        while claimed := self.engine.claim_task(worker_id="w"):
            process_task(self.engine, handlers=self.app.handlers(), task=claimed)
