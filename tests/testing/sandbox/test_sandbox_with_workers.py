"""In a sandbox, results and streams wait for a task that one of the test's workers has claimed first."""

import asyncio
import threading
from contextlib import contextmanager

import pytest

from dura import Context, EventTimeout
from dura.testing import draining_wait
from support.processes.waiting import wait_until


@pytest.fixture
def gate():
    return threading.Event()


@pytest.fixture
def opening(gate, monkeypatch):
    """Opens the gate only when the sandbox has drained, and has found the task unfinished."""
    original = draining_wait.DrainingEndings.future

    def future(*args):
        made = original(*args)
        gate.set()
        return made

    monkeypatch.setattr(draining_wait.DrainingEndings, "future", future)
    monkeypatch.setattr(draining_wait, "_MAX_IDLE_POLLS", 3000, raising=False)


@pytest.fixture
def mail(app, gate, done):
    def hold() -> None:
        done.append("begun")
        gate.wait(120)

    @app.task
    def mail(ctx: Context, sleeps: bool = False) -> str:
        ctx.step("hold", hold)
        ctx.publish("item")
        if sleeps:
            ctx.sleep("rest", 3600)
        return "sent"

    return mail


@pytest.fixture
def claimed(app, gate, done):
    @contextmanager
    def claimed(handle):
        with app.workers():
            try:
                wait_until(lambda: done)
                yield handle
            finally:
                gate.set()

    return claimed


def result(handle, into, timeout=None):
    into.append(handle.result(timeout))


def aresult(handle, into, timeout=None):
    into.append(asyncio.run(handle.aresult(timeout)))


def stream(handle, into, timeout=None):
    into.extend(item.value for item in handle.stream(timeout=timeout))


def astream(handle, into, timeout=None):
    async def read():
        async for item in handle.astream(timeout=timeout):
            into.append(item.value)

    asyncio.run(read())


each_read = pytest.mark.parametrize("read", [result, aresult, stream, astream])


@each_read
def test_a_read_waits_for_the_worker(mail, claimed, opening, read):
    with claimed(mail.spawn()) as handle:
        read(handle, got := [])
    assert got == (["item"] if read in (stream, astream) else ["sent"])


@each_read
def test_a_read_ends_when_the_task_needs_the_clock(mail, claimed, opening, read):
    got = []
    with claimed(mail.spawn(sleeps=True)) as handle, pytest.raises(EventTimeout, match="it is sleeping"):
        read(handle, got)
    assert got == (["item"] if read in (stream, astream) else [])


@each_read
def test_a_read_keeps_its_timeout_and_leaves_no_thread(mail, claimed, read):
    with claimed(mail.spawn()) as handle:
        with pytest.raises(EventTimeout, match=r"0\.01 s"):
            read(handle, [], timeout=0.01)
        wait_until(lambda: all(each.name != "dura-sandbox-endings" for each in threading.enumerate()))


def test_a_result_waits_for_a_child_that_a_worker_has_claimed(app, mail, claimed, opening):
    @app.task
    def parent(ctx: Context) -> str:
        return mail.spawn().result()

    with claimed(parent.spawn()) as handle:
        assert handle.result() == "sent"


def test_the_wait_for_a_hanging_step_is_bounded(mail, claimed, monkeypatch):
    monkeypatch.setattr(draining_wait, "_MAX_POLLS", 1)
    with claimed(mail.spawn()) as handle, pytest.raises(EventTimeout, match="a worker is still executing"):
        handle.result()


def test_nothing_waits_for_a_task_that_is_not_due(app, mail):
    handle = mail.options(delay=3600).spawn()
    with app.workers():
        assert isinstance(app.endings.future(handle.task_id).exception(0), EventTimeout)


def test_an_item_wakes_its_reader_while_the_task_is_running(app, claimed, gate, done):
    asked = threading.Event()

    @app.task
    def talk(ctx: Context) -> None:
        ctx.step("begin", lambda: done.append("begun") or asked.wait(120))
        ctx.step("say", lambda: ctx.publish("item"))
        ctx.step("hold", lambda: gate.wait(120))

    with claimed(talk.spawn()) as handle:
        published = app.endings.future(handle.task_id, 0)
        asked.set()
        published.result()
        assert next(handle.stream()).value == "item"
        assert handle.status() == "running"
