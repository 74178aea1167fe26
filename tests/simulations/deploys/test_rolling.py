"""An old pool runs beside a new one, and no task takes both branches of a patch."""

from collections.abc import Callable
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dura import AsyncContext, Dura, DurableEngine
from dura.app.definitions.code_checksums import fingerprint_of, reached_by
from dura.base.clock import seconds_between
from dura.store.claims.pool_registry import SILENT_SECONDS
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from simulations.deploys.rolling import Pool
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import Address, rows

pytestmark = pytest.mark.server


class Shop:
    """Pools of several releases on one store, and one order."""

    def __init__(self, engine: DurableEngine, path: Address, clock: ManualClock, kind: str) -> None:
        self.engine, self.path, self.clock, self.kind = engine, path, clock, kind
        self.done: list[str] = []
        self.order: Any = None

    def app(self, release: int) -> Dura:
        note = self.done.append

        async def first(ctx: AsyncContext) -> None:
            await ctx.step("charge", note, "old bank")
            await ctx.wait_for_event("packed")

        async def second(ctx: AsyncContext) -> None:
            if ctx.patched("new bank"):
                await ctx.step("pay", note, "new bank")
                registered = ctx.on_failure("refund", note, "refund")
                if self.kind == "async":
                    await registered
            await ctx.wait_for_event("packed")

        async def third(ctx: AsyncContext) -> None:
            await second(ctx)
            if ctx.patched("survey"):
                await ctx.wait_for_event("answered")

        app = Dura(self.path)
        app.use(self.engine)
        task_of(app, self.kind, name="order")([first, second, third][release - 1])
        return app

    def pool(self, release: int, queue: str = "default") -> Any:
        return Pool(self.app(release), queue).running()

    def pay_with(self, pool: Pool, **options: Any) -> None:
        """Let the pool take the new branch, and keep it busy afterwards."""
        self.order = pool.app.tasks["order"].options(**options).spawn()
        pool.free()
        wait_until(lambda: self.order.status() == "sleeping")
        pool.occupy()

    def is_put_back(self) -> bool:
        """Whether it sleeps, without having used an attempt or looking unfit."""
        run = "SELECT sleep_cause, attempt, deferrals, unfit FROM runs WHERE task_id = ?"
        return rows(self.path, run, self.order.task_id) == [("backoff", 1, 0, None)]

    def wait_until_put_back(self) -> None:
        wait_until(lambda: self.is_put_back() or self.order.status() in ("completed", "failed", "cancelled"))
        assert self.is_put_back()

    def pass_time(self, seconds: float = 5) -> None:
        self.clock.advance(seconds)
        for signal in self.engine.database.work_signals:
            signal.notify_all()

    def is_held(self) -> bool:
        """Whether it waits for corrected code."""
        run = "SELECT 1 FROM runs WHERE task_id = ? AND unfit LIKE 'the code has changed%'"
        return bool(rows(self.path, run, self.order.task_id))

    def end(self) -> tuple[str, list[str]]:
        def has_ended() -> bool:
            if self.is_put_back():
                self.pass_time()
            return self.is_held() or self.order.status() in ("completed", "failed", "cancelled")

        wait_until(has_ended)
        return "held" if self.is_held() else self.order.status(), self.done


@pytest.fixture
def kind() -> str:
    return "ordinary"


@pytest.fixture
def shop(
    engine: DurableEngine, path: Address, clock: ManualClock, kind: str, monkeypatch: pytest.MonkeyPatch
) -> Shop:
    hurry(monkeypatch)
    return Shop(engine, path, clock, kind)


@both_kinds
@pytest.mark.parametrize(
    ("cause", "end"), [("event", "completed"), ("cancellation", "cancelled"), ("deadline", "failed")]
)
def test_an_old_pool_leaves_a_patched_task_to_a_busy_new_one(shop: Shop, cause: str, end: str) -> None:
    with shop.pool(1) as old, shop.pool(2) as new:
        shop.pay_with(new, **({"deadline": 60} if cause == "deadline" else {}))
        old.free()
        causes: dict[str, Callable[[], object]] = {
            "event": partial(old.app.emit, "packed"),
            "cancellation": shop.order.cancel,
            "deadline": partial(shop.pass_time, 60),
        }
        causes[cause]()
        shop.wait_until_put_back()
        new.free()
        assert shop.end() == (end, ["new bank"] if cause == "event" else ["new bank", "refund"])


def test_the_pauses_grow_with_the_wait_up_to_a_bound(shop: Shop) -> None:
    def pause_after(seconds: float) -> float:
        shop.pass_time(seconds)
        now = shop.engine.database.now()
        due = partial(
            rows,
            shop.path,
            "SELECT available_at FROM runs WHERE sleep_cause = 'backoff' AND available_at > ?",
            now,
        )
        wait_until(due)
        return seconds_between(now, due()[0][0])

    with shop.pool(1) as old, shop.pool(2) as new:
        shop.pay_with(new)
        old.free()
        old.app.emit("packed")
        assert pause_after(0) <= 0.1 < 0.75 < pause_after(4) <= 1 < 3.9 < pause_after(40) <= 5


@pytest.mark.parametrize("how", ["draining", "stopped"])
def test_the_old_pool_takes_the_task_after_a_rollback_and_charges_nothing(shop: Shop, how: str) -> None:
    with shop.pool(1) as old, ExitStack() as running:
        new = running.enter_context(shop.pool(2))
        shop.pay_with(new)
        old.free()
        old.app.emit("packed")
        shop.wait_until_put_back()
        if how == "stopped":
            running.close()
        else:
            new.drain()
            wait_until(lambda: new.has_row("draining_at IS NOT NULL"))
        assert shop.end() == ("held", ["new bank"])


@pytest.mark.parametrize(
    ("others", "waits"),
    [
        pytest.param([(1, "default"), (2, "default")], True, id="another process with the code"),
        pytest.param([(1, "default"), (2, "default"), (1, "default")], True, id="restarted old code"),
        pytest.param([(1, "default"), (2, "mail")], False, id="other queues"),
        pytest.param([(2, "default"), (2, "default")], False, id="the same code"),
        pytest.param([(2, "default"), (3, "default")], False, id="later code"),
    ],
)
def test_which_pools_wait(shop: Shop, others: list[tuple[int, str]], waits: bool) -> None:
    with ExitStack() as running:
        pools = [(each, running.enter_context(shop.pool(*each))) for each in others]
        with shop.pool(2) as storing:
            shop.pay_with(storing)
        # The last of the pools with other code, if there is one.
        *_, (_, asked) = [each for each in pools if each[0][0] != 2] or pools[:1]
        asked.free()
        asked.app.emit("answered")
        asked.app.emit("packed")
        if waits:
            shop.wait_until_put_back()
        else:
            assert shop.end() == ("held" if others[0][0] == 1 else "completed", ["new bank"])


def test_of_two_newer_pools_that_with_the_latest_patch_gets_the_task(shop: Shop) -> None:
    with shop.pool(1) as first, shop.pool(2) as second:
        shop.pay_with(second)
        with shop.pool(3) as third:
            third.app.emit("packed")
            third.free()
            wait_until(lambda: shop.order.status() == "sleeping")
            third.occupy()
            third.app.emit("answered")
            second.free()
            shop.wait_until_put_back()
            second.occupy()
        shop.pass_time()
        first.free()
        waiting = "SELECT 1 FROM runs WHERE sleep_cause = 'backoff' AND available_at > ?"
        wait_until(partial(rows, shop.path, waiting, shop.engine.database.now()))
        second.free()
        assert shop.end() == ("completed", ["new bank"])


@pytest.mark.parametrize("has_lock", [True, False])
def test_the_old_pool_takes_the_task_when_the_new_one_has_died(shop: Shop, has_lock: bool) -> None:
    with shop.pool(1) as old:
        with shop.pool(2) as new:
            shop.pay_with(new)
        lock = shop.engine.database.pool_lock()
        options = PoolState(engine=shop.engine, handlers=new.app.handlers())
        registration = Registration(options, ["w"], lock.suffix if has_lock else "")
        wait_until(lambda: registration.start() or len(rows(shop.path, "SELECT 1 FROM dura_pools")) == 3)
        old.free()
        old.app.emit("packed")
        shop.wait_until_put_back()
        lock.release()
        shop.pass_time(0 if has_lock else SILENT_SECONDS)
        assert shop.end() == ("held", ["new bank"])


@pytest.mark.parametrize(
    "call", ["helper(ctx)", "Flow().run(ctx)", "flow.run(ctx)", "Flow.static(ctx)", "wrapped(ctx)", "bound()"]
)
def test_a_fingerprint_notices_a_patch_in_code_that_the_function_calls(call: str, tmp_path: Path) -> None:
    def fingerprint(body: str, above: str = "") -> str:
        other: dict[str, Any] = {"__name__": "billing"}
        exec(compile(f"{above}def helper(ctx): {body}", str(tmp_path / "billing.py"), "exec"), other)
        names = {
            "__name__": "shop",
            "helper": other["helper"],
            "contextmanager": contextmanager,
            "partial": partial,
        }
        source = (
            "class Base:\n def run(self, ctx): helper(ctx)\nclass Flow(Base):\n static = staticmethod(helper)\n"
            f"flow, wrapped, bound = Flow(), contextmanager(helper), partial(helper, None)\ndef order(ctx): {call}"
        )
        exec(compile(source, str(tmp_path / "shop.py"), "exec"), names)
        return fingerprint_of(reached_by(names["order"], known := {}), known)

    before = "ctx.patched('a') and ctx.step('b')"
    assert fingerprint(before) == fingerprint(before, "\n\n") != fingerprint(f"ctx.patched('b') and {before}")
