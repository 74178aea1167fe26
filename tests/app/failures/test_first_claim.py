"""However a first claim ends, a cancellation or a deadline runs the undo steps exactly if the function has registered them."""

from contextlib import suppress

import pytest

from dura import Context, Dura, Limit, Rate, process_task
from dura.workers.run_handler import give_back_runs
from support.stores.claims import claim


class Order:
    """An order that registers its refund first, on an engine whose claims the test makes."""

    def __init__(self, engine, clock):
        self.engine, self.clock, self.effects, self.raises = engine, clock, [], None
        self.handle = self.deploy().spawn(1)

    def deploy(self, number=int, **options):
        self.app = Dura(self.engine.db_path)
        self.app.use(self.engine)

        def charge():
            if self.raises is not None:
                raise self.raises

        def order(ctx: Context, order_id) -> None:
            ctx.on_failure("refund", self.effects.append, "refund")
            ctx.step("charge", charge)
            ctx.wait_for_event("packed")

        order.__annotations__["order_id"] = number
        return self.app.task(name="order", deadline="1d", **options)(order)

    def work(self, raises=None):
        self.raises = raises
        with suppress(KeyboardInterrupt):
            process_task(self.engine, handlers=self.app.handlers(), task=claim(self.engine))
        self.raises = None
        self.clock.advance(600)

    def is_stopped_in_its_step(self):
        self.work(KeyboardInterrupt())

    def fails_in_its_step(self):
        self.work(ConnectionError())

    def waits(self):
        self.work()

    def is_deferred(self):
        task = claim(self.engine)
        self.engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
        self.clock.advance(600)

    def is_given_back_unbegun(self):
        give_back_runs(self.engine, [claim(self.engine)], 60, have_begun=False)

    def loses_its_worker(self):
        claim(self.engine)
        self.clock.advance(600)

    def does_not_fit(self):
        self.deploy(number=list[str])
        self.work()
        self.deploy()

    def gets_a_limit(self):
        self.deploy(limit=Limit("orders", 1))
        self.work()

    def waits_for_a_rate(self):
        order = self.deploy(rate=Rate("orders", 1, per="2d"))
        other = order.options(priority=1).spawn(2)
        self.work()
        self.engine.cancel_task(other.task_id, undo=False)
        self.work()


UNCALLED = ("is_deferred", "is_given_back_unbegun", "does_not_fit", "gets_a_limit", "waits_for_a_rate")

HISTORIES = [
    *[([way], False) for way in UNCALLED],
    (["is_deferred", "is_given_back_unbegun", "does_not_fit"], False),
    *[([way], True) for way in ("is_stopped_in_its_step", "fails_in_its_step", "waits")],
    # Nobody knows how far a worker has come that was lost.
    (["loses_its_worker"], True),
    (["is_deferred", "is_stopped_in_its_step"], True),
    # The claims of a second attempt have the same tokens as those of the first.
    *[
        ([first, way], True)
        for first in ("is_stopped_in_its_step", "fails_in_its_step", "loses_its_worker")
        for way in UNCALLED[:4]
    ],
]


@pytest.mark.parametrize("end", ["cancelled", "failed"])
@pytest.mark.parametrize(
    ("history", "is_refunded"), HISTORIES, ids=[", ".join(ways) for ways, _ in HISTORIES]
)
def test_the_refund_runs_exactly_if_the_function_may_have_registered_it(
    engine, clock, history, is_refunded, end
):
    order = Order(engine, clock)
    for way in history:
        getattr(order, way)()
    if end == "cancelled":
        order.handle.cancel()
    else:
        clock.advance(86_400)
    while (task := engine.claim_task(worker_id="last")) is not None:
        process_task(engine, handlers=order.app.handlers(), task=task)
    assert (order.handle.status(), order.effects) == (end, ["refund"] * is_refunded)
