"""A task that reads a stream occupies its worker, which the publishing task may need."""

import pytest

from dura import AsyncContext, Context
from dura.app.calls.publish_and_stream import Reader
from support.processes.waiting import wait_until

WARNING = "occupies a worker while it reads the stream"


@pytest.mark.parametrize("kind", ["ordinary", "async"])
def test_reader_warns_once_the_publisher_has_waited_for_a_worker(real, clock, kind, monkeypatch, caplog):
    monkeypatch.setattr("dura.app.calls.publish_and_stream._HINT_SECONDS", 0.01)
    checks, check = [], Reader._warn_if_starved
    monkeypatch.setattr(Reader, "_warn_if_starved", lambda *args: checks.append(check(*args)))

    def write(ctx: Context) -> None:
        ctx.publish("tea")

    async def awrite(ctx: AsyncContext) -> None:
        ctx.publish("tea")

    child = real.task(write if kind == "ordinary" else awrite).spawn()

    def read(ctx: Context) -> list[str]:
        return [item.value for item in child.stream(str)]

    async def aread(ctx: AsyncContext) -> list[str]:
        return [item.value async for item in child.astream(str)]

    parent = real.task(read if kind == "ordinary" else aread).options(priority=1).spawn()
    with real.workers(1, concurrency=1):
        try:
            wait_until(lambda: len(checks) >= 2)
            assert WARNING not in caplog.text
            clock.advance(1)
            wait_until(lambda: WARNING in caplog.text)
        finally:
            with real.workers(1):
                assert parent.result() == ["tea"]
    assert caplog.text.count(WARNING) == 1


def test_reader_is_not_blamed_while_a_worker_is_free(real, clock, monkeypatch, caplog):
    monkeypatch.setattr("dura.app.calls.publish_and_stream._HINT_SECONDS", 0.01)
    checks, check = [], Reader._warn_if_starved
    monkeypatch.setattr(Reader, "_warn_if_starved", lambda *args: checks.append(check(*args)))

    @real.task(queue="unserved")
    def write(ctx: Context) -> None:
        ctx.publish("tea")

    @real.task
    def read(ctx: Context) -> list[str]:
        return [item.value for item in child.stream(str)]

    child, parent = write.spawn(), read.spawn()
    clock.advance(1)
    with real.workers(2, queues=["default"]):
        try:
            wait_until(lambda: len(checks) >= 2)
        finally:
            with real.workers(1, queues=["unserved"]):
                assert parent.result() == ["tea"]
    assert WARNING not in caplog.text
