"""The hook `serving` opens async clients on the loop of the tasks, and closes them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator
from typing import Any

import pytest

from dura import AsyncContext, Dura, InvalidValue, RetryStrategy, Step, TaskFailed
from dura.testing import Sandbox, check_deploy
from support.processes.waiting import wait_until
from support.stores.pools import hurry
from support.stores.stores import Address

pytestmark = pytest.mark.borrowed


class Clients:
    """Notes what happens to it."""

    def __init__(self, events: list[str] | None = None, name: str = "") -> None:
        self.events = [] if events is None else events
        self.name = name

    async def serving(self) -> AsyncIterator[None]:
        await asyncio.sleep(0)
        self.loop = asyncio.get_running_loop()
        self.events.append(f"open{self.name}")
        async with asyncio.TaskGroup():
            yield
        self.events.append(f"close{self.name}")

    async def use(self) -> bool:
        self.events.append("use")
        return self.loop is asyncio.get_running_loop()


@pytest.fixture
def shop(ready_store: Address, monkeypatch: pytest.MonkeyPatch) -> Iterator[Dura]:
    hurry(monkeypatch)
    app = Dura(ready_store)
    yield app
    app.engine.close()


def tasks_of(app: Dura, clients: Clients, attempts: int = 1) -> tuple[Any, Any]:
    @app.task(attempts=attempts, retry=RetryStrategy(kind="fixed", base_seconds=0))
    async def stepping(ctx: AsyncContext) -> bool:
        return await ctx.step("use", clients.use)

    @app.task(attempts=attempts)
    def returning() -> Awaitable[bool]:
        return clients.use()

    return stepping, returning


@pytest.mark.parametrize("first", [0, 1])
def test_hooks_open_once_before_the_first_async_code_and_close_in_reverse(shop: Dura, first: int) -> None:
    outer = shop.hook(Clients(name=" outer"))
    tasks = tasks_of(shop, shop.hook(Clients(outer.events, " inner")))
    with shop.workers():
        assert tasks[first].spawn().result(60) is True
        assert all(handle.result(60) for handle in [task.spawn() for task in tasks])
    assert outer.events == ["open outer", "open inner", "use", "use", "use", "close inner", "close outer"]


def test_runs_that_begin_together_share_one_opening(shop: Dura) -> None:
    stepping, _ = tasks_of(shop, clients := shop.hook(Clients()))
    handles = [stepping.spawn() for _ in range(10)]
    with shop.workers():
        assert all(handle.result(60) for handle in handles)
    assert clients.events == ["open", *["use"] * 10, "close"]


def test_run_that_waits_for_the_hook_is_given_back_when_the_pool_stops(shop: Dura) -> None:
    class Slow(Clients):
        async def serving(self) -> AsyncIterator[None]:
            self.events.append("opening")
            await asyncio.Event().wait()
            yield

    stepping, _ = tasks_of(shop, clients := shop.hook(Slow()))
    handle = stepping.spawn()
    with shop.workers(grace=0):
        wait_until(lambda: clients.events)
    wait_until(lambda: handle.status() == "pending")


def test_failure_to_close_is_logged(shop: Dura, caplog: pytest.LogCaptureFixture) -> None:
    class Breaking(Clients):
        async def serving(self) -> AsyncIterator[None]:
            self.loop = asyncio.get_running_loop()
            yield
            raise OSError("cannot close")

    stepping, _ = tasks_of(shop, shop.hook(Breaking()))
    with shop.workers():
        assert stepping.spawn().result(60) is True
    wait_until(lambda: "cannot close" in caplog.text)


def test_sandbox_opens_the_hook_once_and_a_replay_does_not() -> None:
    app = Dura("never.db")
    stepping, returning = tasks_of(app, clients := app.hook(Clients()))
    with Sandbox():
        handle = stepping.spawn()
        check_deploy(app)
        assert clients.events == []
        assert [handle.result(), returning.spawn().result(), stepping.spawn().result()] == [True] * 3
    assert clients.events == ["open", "use", "use", "use", "close"]


def test_hook_that_is_no_async_generator_is_refused() -> None:
    class Returns:
        async def serving(self) -> None: ...

    class Ordinary:
        def serving(self) -> Iterator[None]:
            yield

    class Unrelated:
        def serving(self, dish: str) -> str:
            return f"served {dish}"

        def running(self, ctx: AsyncContext) -> Iterator[None]:
            yield

    for hook in (Returns(), Ordinary(), Unrelated()):
        with pytest.raises(InvalidValue, match="an `async def` that yields once"):
            Dura("never.db").hook(hook)


@pytest.mark.parametrize("words", ["attached to a different loop", "bound to a different event loop"])
def test_error_of_another_loop_leads_to_the_hook(
    shop: Dura, caplog: pytest.LogCaptureFixture, words: str
) -> None:
    other, event = asyncio.new_event_loop(), asyncio.Event()
    with pytest.raises(TimeoutError):
        other.run_until_complete(asyncio.wait_for(event.wait(), 0.001))

    async def use() -> None:
        await (other.create_future() if "attached" in words else event.wait())

    @shop.task
    async def query(ctx: AsyncContext) -> None:
        await ctx.step(Step("use", attempts=2, retry=RetryStrategy(kind="fixed", base_seconds=0)), use)

    with shop.workers(), pytest.raises(TaskFailed, match=words):
        query.spawn().result(60)
    other.close()
    first, last = caplog.text.split("failed permanently", 1)
    assert "async def serving" in first
    assert "async def serving" in last
