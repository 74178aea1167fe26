"""A `serving` hook that cannot open is the trouble of its pool, and costs no task an attempt."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import pytest

from dura import AsyncContext, Dura, EventTimeout, PoolFailed, TaskFailed
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.monitor.problems.problem import Problem
from dura.monitor.task.explain import sentence
from dura.records import Snapshot, Want
from dura.redaction import Redaction
from dura.testing import Sandbox
from dura.workers.aio import serving_hooks
from support.processes.waiting import wait_until
from support.stores.pools import hurry
from support.stores.stores import Address

pytestmark = pytest.mark.borrowed


class Shop:
    """An application whose tasks have one attempt. The next `failures` openings of its hook fail."""

    def __init__(self, address: Address, failures: float = math.inf) -> None:
        self.app = app = Dura(address)
        self.failures, self.tries, self.hangs = failures, 0, False
        self.done: list[str] = []
        app.hook(self)

        async def send() -> str:
            return "sent"

        @app.task(name="mail", attempts=1)
        async def mail(ctx: AsyncContext) -> str:
            return await ctx.step("send", send)

        @app.task(name="wrapped", attempts=1)
        def wrapped() -> Awaitable[str]:
            self.done.append("wrapped")
            return send()

        @app.task(name="ordinary", attempts=1)
        def ordinary() -> str:
            return "done"

        @app.task(name="order", attempts=1)
        async def order(ctx: AsyncContext) -> None:
            ctx.on_failure("refund", self.done.append, "refund")
            await ctx.wait_for_event("packed")

        self.mail, self.wrapped, self.ordinary, self.order = mail, wrapped, ordinary, order

    async def serving(self) -> AsyncIterator[None]:
        self.tries += 1
        if self.hangs:
            await asyncio.Event().wait()
        if self.failures > 0:
            self.failures -= 1
            raise ConnectionError("postgres://shop:hunter2@db refuses\nthis worker")
        yield

    def seen(self, want: Want) -> Snapshot:
        with Monitor(self.app.path, redaction=Redaction()) as monitor:
            return monitor.snapshot(want)

    def alarms(self) -> list[Problem]:
        snapshot = self.seen(with_verdict(Want()))
        return alarms(problems(snapshot, snapshot.taken_at))

    def wait_for_outage(self, tasks: int) -> Problem:
        found: list[Problem] = []

        def is_shown() -> bool:
            found[:] = self.alarms()
            return [(each.kind, each.tasks) for each in found] == [("serving_failed", tasks)]

        wait_until(is_shown)
        return found[0]


@pytest.fixture
def make(ready_store: Address, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Shop]]:
    hurry(monkeypatch)
    monkeypatch.setattr(serving_hooks, "deferral_seconds", lambda _: 0.01)
    shops: list[Shop] = []

    def make(**options: Any) -> Shop:
        shops.append(Shop(ready_store, **options))
        return shops[-1]

    yield make
    for shop in shops:
        shop.app.engine.close()


def test_tasks_wait_unclaimed_until_the_hook_opens(make, caplog):
    shop = make()
    with shop.app.workers(1):
        handles = [shop.wrapped.spawn(), *(shop.mail.spawn() for _ in range(3))]
        shop.wait_for_outage(4)
        later, tries = shop.mail.spawn(), shop.tries
        assert shop.ordinary.spawn().result(60) == "done"
        wait_until(lambda: shop.tries > tries + 2)
        assert shop.done == ["wrapped"]
        assert shop.seen(Want(task_id=later.task_id)).task.task.started_at is None
        shop.failures = 0
        assert [each.result(60) for each in (*handles, later)] == ["sent"] * 5
        wait_until(lambda: not shop.alarms())
    assert caplog.text.count("only other workers can run the tasks that need it") == 1


def test_pauses_between_tries_grow(make, monkeypatch):
    shop, failures = make(failures=3), []
    monkeypatch.setattr(serving_hooks, "deferral_seconds", lambda number: failures.append(number) or 0)
    with shop.app.workers(1):
        assert shop.mail.spawn().result(60) == "sent"
    assert failures == [0, 1, 2]


def test_healthy_pool_takes_the_tasks_and_the_problem_ends_with_the_broken_one(make):
    broken, healthy = make(), make(failures=0)
    handles = [broken.mail.spawn() for _ in range(3)]
    with broken.app.workers(1):
        problem = broken.wait_for_outage(3)
        snapshot = broken.seen(Want(task_id=handles[0].task_id))
        assert (problem.severity, snapshot.task.why[-1].cause) == ("critical", "serving_failed")
        for line in (problem.text, sentence(snapshot.task.why, snapshot.taken_at)):
            assert plain(line).endswith(
                "Shop.serving failed to start: ConnectionError: "
                "postgres://shop:[hidden]@db refuses this worker"
            )
        with healthy.app.workers(1):
            assert [each.result(60) for each in handles] == ["sent"] * 3
        assert broken.wait_for_outage(0).severity == "warning"
    wait_until(lambda: not broken.alarms())


def test_task_that_was_put_back_still_undoes_its_steps_behind_a_backlog(make):
    healthy, broken = make(failures=0), make()
    with healthy.app.workers(1):
        placed = healthy.order.spawn()
        wait_until(lambda: placed.status() == "sleeping")
    broken.app.emit("packed")
    with broken.app.workers(1):
        broken.wait_for_outage(1)
        for _ in range(20):
            broken.mail.options(priority=5).spawn()
        placed.cancel()
        wait_until(lambda: placed.status() == "cancelled")
    assert broken.done == ["refund"]


def test_hook_that_hangs_is_an_outage_too_and_lets_the_pool_stop(make, monkeypatch):
    shop = make()
    shop.hangs = True
    monkeypatch.setattr(serving_hooks, "OPEN_SECONDS", 0.01)
    handle = shop.mail.spawn()
    with shop.app.workers(1):
        assert "did not reach its `yield`" in plain(shop.wait_for_outage(1).text)
    assert handle.status() == "pending"


@pytest.mark.parametrize("name", ["mail", "wrapped"])
def test_sandbox_tries_again_at_once(name):
    with Sandbox(immediate=True):
        assert getattr(Shop("never.db", failures=2), name).spawn().status() == "completed"


@pytest.mark.parametrize("name", ["mail", "wrapped"])
def test_sandbox_says_why_a_task_waits_and_runs_it_after_a_repair(name):
    with Sandbox() as sandbox:
        shop = Shop("never.db")
        handle = getattr(shop, name).spawn()
        assert shop.ordinary.spawn().result() == "done"
        assert sandbox.advance(days=30) < 30
        with pytest.raises(EventTimeout, match=r"Shop\.serving failed to start: ConnectionError") as raised:
            handle.result()
        assert isinstance(raised.value.__cause__, PoolFailed)
        shop.failures = 0
        assert handle.result() == "sent"


def test_deadline_ends_and_undoes_a_task_that_waits_for_the_hook():
    with Sandbox() as sandbox:
        healthy = Shop("never.db", failures=0)
        placed = healthy.order.options(deadline=3600).spawn()
        sandbox.drain()
        sandbox.add((broken := Shop("never.db")).app)
        broken.app.emit("packed")
        sandbox.advance(hours=2)
        with pytest.raises(TaskFailed, match="deadline"):
            placed.result()
        assert broken.done == ["refund"]
