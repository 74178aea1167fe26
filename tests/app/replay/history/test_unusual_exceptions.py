"""Exceptions that are frozen, that refuse subclasses, or whose module is a script."""

import sys
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from dura import AsyncContext, Context, Step, StepFailed, TaskFailed
from dura.base.runtime.context_managers import asynccontextmanager
from dura.base.runtime.context_managers import contextmanager as shared_contextmanager
from dura.workers import keep_alive
from support.processes import forked
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.claims import claim


@dataclass(frozen=True)
class FrozenError(Exception):
    code: int


class FinalError(Exception):
    """Its text needs a part that is not stored, so a replay has to make a substitute for it."""

    def __init__(self, response):
        self.response = response

    def __str__(self):
        return self.response["body"]

    def __init_subclass__(cls):
        raise RuntimeError("this class is final")


class YieldingHooks:
    def running(self, ctx):
        yield

    def stepping(self, ctx, step):
        yield


class DecoratedHooks:
    @contextmanager
    def stepping(self, ctx, step):
        yield


def decline(*_) -> None:
    raise FrozenError(51)


async def decline_later() -> None:
    decline()


@both_kinds
@pytest.mark.parametrize("hooks", [YieldingHooks, DecoratedHooks])
def test_a_frozen_exception_stays_itself_beside_a_hook(sandbox, app, done, caplog, kind, hooks):
    app.hook(hooks())

    def charge() -> None:
        done.append("charge")
        decline()

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.step(Step("charge", give_up_on=FrozenError), charge)
        except StepFailed as failure:
            done.append(failure.__cause__)

    order.spawn().result()
    assert done == ["charge", FrozenError(51)]
    assert "hook" not in caplog.text


def test_a_hook_that_changes_a_frozen_exception_is_reported(sandbox, app, caplog):
    class Marking:
        def stepping(self, ctx, step):
            try:
                yield
            except FrozenError as error:
                error.is_seen = True
                raise

    app.hook(Marking())

    @app.task
    def order(ctx: Context) -> None:
        ctx.step(Step("charge", give_up_on=FrozenError), decline)

    with pytest.raises(TaskFailed, match="FrozenError"):
        order.spawn().result()
    assert "a hook raised an exception after the call" in caplog.text


def test_a_frozen_exception_passes_through_transactions_timeouts_and_async_steps(sandbox, app):
    @app.task(attempts=1)
    def in_transaction_step(ctx: Context) -> None:
        ctx.transaction(Step("charge", attempts=1), decline)

    @app.task(attempts=1)
    def in_block(ctx: Context) -> None:
        with app.transaction():
            decline()

    @app.task(attempts=1, timeout="1h")
    def with_timeout() -> None:
        decline()

    @app.task(attempts=1)
    async def in_async_step(ctx: AsyncContext) -> None:
        await ctx.step(Step("charge", attempts=1), decline_later)

    for task in in_transaction_step, in_block, with_timeout, in_async_step:
        with pytest.raises(TaskFailed) as caught:
            task.spawn().result()
        assert caught.value.__cause__ == FrozenError(51), task.name
    with pytest.raises(FrozenError), app.transaction():
        decline()


def names_in_traceback(caught):
    return [entry.name for entry in caught.traceback][1:]


async def test_a_frozen_exception_passes_through_blocks_with_workers(real):
    real.task(lambda: None, name="idle")
    real.engine.spawn_task(name="convert", params=None, queue="manual")
    for block in keep_alive(real.engine, claim(real.engine), at_most_secs=60), real.workers(1):
        with pytest.raises(FrozenError) as caught, block:
            decline()
        assert names_in_traceback(caught) == ["decline"]
    with pytest.raises(FrozenError) as caught:
        async with real.aworkers(1):
            decline()
    assert names_in_traceback(caught) == ["decline"]


async def test_the_shared_context_managers_pass_on_an_error_of_their_cleanup():
    @shared_contextmanager
    def block():
        try:
            yield
        finally:
            raise OSError("cleanup")

    @asynccontextmanager
    async def async_block():
        with block():
            yield

    for body in decline, int:
        with pytest.raises(OSError, match="cleanup"), block():
            body()
        with pytest.raises(OSError, match="cleanup"):
            async with async_block():
                body()


@pytest.mark.parametrize(("kind", "stored"), [(None, 1), (RuntimeError, 0)])
def test_a_transaction_that_is_left_with_only_an_exception_class_rolls_back(real, kind, stored):
    welcome, block = real.task(lambda: None, name="welcome"), real.transaction()
    block.__enter__()
    welcome.spawn()
    assert not block.__exit__(kind, None, None)
    assert len(real.find(name="welcome")) == stored


def test_a_transaction_still_decorates_a_function(sandbox, app, done):
    @app.task
    def mail() -> None:
        done.append("mail")

    @app.transaction()
    def sign_up(is_valid):
        mail.spawn()
        if not is_valid:
            raise ValueError

    sign_up(True)
    with pytest.raises(ValueError):  # noqa: PT011
        sign_up(False)
    sandbox.drain()
    assert done == ["mail"]


@both_kinds
def test_an_exception_that_refuses_subclasses_is_replayed_and_reported(sandbox, app, done, kind):
    def validate() -> None:
        raise FinalError({"body": "no such schema " * 20})

    @task_of(app, kind, attempts=1)
    async def upload(ctx: AsyncContext) -> None:
        try:
            await ctx.step(Step("validate", attempts=1), validate)
        except StepFailed:
            await ctx.sleep("rest", 60)
            await ctx.step("notify", done.append, "notified")
            raise

    handle = upload.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match="FinalError: no such schema"):
        handle.result()
    assert done == ["notified"]


SHOP = """
import enum, os
from dataclasses import dataclass
from dura import Context, Dura, Step, StepFailed

app = Dura(os.environ["STORE"], attempts=1)

class Reason(enum.Enum):
    NO_FUNDS = 1

@dataclass
class Card:
    digits: int

class CardDeclined(Exception):
    pass

def charge():
    try:
        raise CardDeclined("declined")
    except CardDeclined as declined:
        error = OSError("the gateway has refused")
        error.reason, error.card = Reason.NO_FUNDS, Card(4242)
        error.tries = ExceptionGroup("all cards were declined", [CardDeclined("expired")])
        raise error from declined

@app.task
def order(ctx: Context) -> list[str]:
    "Return the parts of the step's exception that have lost their classes."
    try:
        ctx.step(Step("charge", attempts=1), charge)
    except StepFailed as failure:
        error = failure.__cause__
    ctx.wait_for_event("paid")
    found = {
        "cause": isinstance(error.__cause__, CardDeclined),
        "enum": error.reason is Reason.NO_FUNDS,
        "attribute": isinstance(error.card, Card),
        "member of a group": isinstance(error.tries.exceptions[0], CardDeclined),
    }
    return [part for part, has_its_class in found.items() if not has_its_class]

if __name__ == "__main__":
    app.run()
"""

STARTS = {
    "script": ["backend/shop.py"],
    "module": ["-m", "backend.shop"],
    "worker": ["-m", "dura", "worker", "backend.shop:app"],
    "file": ["-m", "dura", "worker", "backend/shop.py"],
}


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("script", "worker"),
        ("worker", "script"),
        ("script", "file"),
        ("file", "script"),
        ("module", "worker"),
    ],
)
def test_the_classes_of_a_script_are_found_however_it_is_started(
    store, ready_file, tmp_path, monkeypatch, first, second
):
    (tmp_path / "backend").mkdir()
    (tmp_path / "backend/shop.py").write_text(SHOP)
    monkeypatch.setenv("STORE", str(ready_file))
    task_id = store.spawn_task(name="order", params={}).task_id

    def work(start, until):
        with forked.Popen([sys.executable, *STARTS[start]], cwd=tmp_path) as worker:
            try:
                wait_until(lambda: store.get_task(task_id).state in (until, "failed"))
            finally:
                worker.kill()

    work(first, until="sleeping")
    store.emit_event(event_name="paid", payload=None)
    work(second, until="completed")
    assert store.get_task(task_id).result == []


def test_a_script_with_a_relative_path_goes_on_after_its_folder_was_removed(
    store, ready_file, tmp_path, monkeypatch
):
    (release := tmp_path / "release").mkdir()
    (release / "shop.py").write_text(SHOP.replace("app.run()", "shutil.rmtree(os.getcwd()); app.run()"))
    monkeypatch.setenv("STORE", str(ready_file))
    start = "import runpy, shutil; runpy.run_path('shop.py', {'shutil': shutil}, '__main__')"
    task_id = store.spawn_task(name="order", params={}).task_id

    with forked.Popen([sys.executable, "-c", start], cwd=release) as worker:
        try:
            wait_until(lambda: store.get_task(task_id).state in ("sleeping", "failed"))
            store.emit_event(event_name="paid", payload=None)
            wait_until(lambda: store.get_task(task_id).state in ("completed", "failed"))
        finally:
            worker.kill()
    assert store.get_task(task_id).result == []
