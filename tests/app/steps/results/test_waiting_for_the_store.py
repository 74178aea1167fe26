"""Code that has had an effect is not run again because the store was locked or full when it wrote."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count
from types import SimpleNamespace

import pytest

from dura import AsyncContext, Context, Dura, DurableEngine, Step, StoreBusy, process_task, run_workers
from dura.db.concurrency import wait_for_store
from dura.db.sqlite.translate_errors import translate
from dura.store.claims import outage_retry
from support.stores.claims import started
from support.stores.stores import lock_out, own_connection


class Trouble:
    """Keeps an engine from writing, from `begin` until some writes have failed."""

    def __init__(self, engine, path, kind, monkeypatch):
        self.effects, self.failures = 0, 0
        self._path, self._kind, self._lasting = path, kind, ExitStack()
        self._is_on = False
        serve = engine.database._serve

        def serving(request):
            is_counted = self._is_on and request.give_up_at == float("inf")
            try:
                if self._is_on and kind == "full":
                    raise self._full()
                return serve(request)
            except Exception:
                self.failures += is_counted
                if self.failures >= self.patience:
                    self._is_on = False
                    self._lasting.close()
                raise

        self.patience = 6
        monkeypatch.setattr(engine.database, "_serve", serving)
        self._full = lambda: translate(FullError(), engine.db_path)

    def begin(self):
        self.effects += 1
        if self.effects == 1:
            if self._kind == "locked":
                self._lasting.enter_context(lock_out(self._path))
            self._is_on = True


class FullError(Exception):
    sqlite_errorcode = 13


@pytest.fixture
def app(ready_store, monkeypatch):
    monkeypatch.setattr(wait_for_store, "_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(outage_retry, "_OUTAGE_PAUSE", 0.01)
    app = Dura(ready_store)
    app.use(DurableEngine(ready_store, busy_timeout_ms=50))
    with closing(app.engine):
        yield app


@pytest.fixture(params=["locked", "full"])
def trouble(request, app, path, monkeypatch):
    trouble = Trouble(app.engine, path, request.param, monkeypatch)
    yield trouble
    assert (trouble.effects, trouble.failures >= trouble.patience) == (1, True)


@pytest.mark.combining(2)
@pytest.mark.parametrize("place", ["step", "timed step", "task", "async step", "async task"])
@pytest.mark.parametrize("call", ["spawn", "emit"])
def test_a_write_after_an_effect_waits_for_the_store(app, trouble, place, call):
    mail = app.task(name="mail", queue="mails")(lambda: None)

    def pay() -> None:
        trouble.begin()
        mail.spawn() if call == "spawn" else app.emit("paid")

    async def apay() -> None:
        trouble.begin()
        await (mail.aspawn() if call == "spawn" else app.aemit("paid"))

    def in_step(ctx: Context) -> None:
        ctx.step(Step("pay", timeout=600 if place == "timed step" else None), pay)

    async def in_async_step(ctx: AsyncContext) -> None:
        await ctx.step("pay", apay)

    function = {"task": pay, "async task": apay, "async step": in_async_step}.get(place, in_step)
    handle = app.task(name="order")(function).spawn()
    with app.workers(1, queues=["default"]):
        handle.result(60)
    assert app.info(handle.task_id).attempts == 1
    assert len(app.find(name="mail")) == (call == "spawn")


@pytest.mark.sqlite
def test_a_task_that_has_joined_a_transaction_before_still_waits_for_a_full_disk(app, path, monkeypatch):
    trouble = Trouble(app.engine, path, "full", monkeypatch)

    @app.task(attempts=1)
    def pay() -> None:
        with closing(own_connection(path)) as own:
            app.using(own).emit("ordered")
            own.commit()
        trouble.begin()
        app.emit("paid")

    handle = pay.spawn()
    with app.workers(1):
        handle.result(60)
    assert trouble.effects == 1


@pytest.mark.parametrize("call", ["checkpoint", "spawn_task"])
def test_a_handler_of_the_engine_waits_for_the_store(app, trouble, call):
    stop = threading.Event()

    def pay(engine, task):
        if call == "checkpoint":
            engine.checkpoint(task_id=task.task_id, step_name="charge", fn=trouble.begin)
        else:
            trouble.begin()
            engine.spawn_task(name="mail", params=None, queue="mails")
        stop.set()

    task_id = app.engine.spawn_task(name="pay", params=None).task_id
    options = {"worker_count": 1, "stop_event": stop, "handle_signals": False, "queues": ["default"]}
    run_workers(app.engine, handlers={"pay": pay}, **options)
    assert (app.engine.get_task(task_id).state, app.info(task_id).attempts) == ("completed", 1)


def test_a_checkpoint_on_another_thread_of_a_handler_waits_for_the_store(app, trouble):
    def pay(engine, task):
        claim = {"task_id": task.task_id, "owner_run_id": task.run_id, "claim_token": task.claim_token}
        with ThreadPoolExecutor() as threads:
            threads.submit(engine.checkpoint, step_name="charge", fn=trouble.begin, **claim).result()

    task = started(app.engine)
    process_task(app.engine, handlers={task.name: pay}, task=task)
    assert app.engine.get_task(task.task_id).state == "completed"


@pytest.mark.sqlite
def test_the_result_of_an_async_task_waits_for_longer_than_a_lease(app, trouble, monkeypatch):
    hasty = SimpleNamespace(monotonic=count(1, 1000).__next__, sleep=time.sleep)
    monkeypatch.setattr("dura.workers.run_handler.time", hasty)

    @app.task
    async def pay() -> None:
        trouble.begin()

    handle = pay.spawn()
    with app.workers(1):
        handle.result(60)


@pytest.mark.sqlite
@pytest.mark.parametrize("holder", ["transaction", "using", "own table"])
def test_a_task_does_not_wait_for_a_lock_that_it_holds_itself(app, path, holder):
    async def refused():
        with pytest.raises(StoreBusy):
            await app.aemit("blocked")

    @app.task(attempts=1)
    def job() -> None:
        with ExitStack() as stack:
            if holder == "transaction":
                stack.enter_context(app.transaction())
            else:
                own = stack.enter_context(closing(own_connection(path)))
                if holder == "using":
                    app.using(own).emit("first")
                else:
                    own.executescript("CREATE TABLE orders (number); BEGIN IMMEDIATE")
            asyncio.run(refused())

    handle = job.spawn()
    with app.workers(1):
        handle.result(60)
