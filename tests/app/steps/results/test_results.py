"""What becomes of a task whose values need converting, have notes, or cannot be stored."""

import sys
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest
from pydantic import BaseModel

from dura import AsyncContext, Context, Dura, EventTimeout, InvalidValue, Step, TaskFailed
from dura.testing import Sandbox

pytestmark = pytest.mark.core


@dataclass
class Receipt:
    number: int = field(init=False)


@pytest.mark.parametrize("way", ["step", "poll", "transaction", "task", "async step", "async task"])
def test_result_that_cannot_be_stored_is_made_again_only_at_an_operators_word(
    app: Dura, sandbox: Sandbox, done: list[object], way: str
) -> None:
    def charge(*_: object) -> Receipt:
        receipt = Receipt()
        if done:
            receipt.number = 7
        done.append("charge")
        return receipt

    @app.task
    def job(ctx: Context) -> Receipt:
        if way == "poll":
            return ctx.poll("charge", charge, every=1)
        return charge() if way == "task" else getattr(ctx, way)("charge", charge)

    @app.task
    async def async_job(ctx: AsyncContext) -> Receipt:
        return await ctx.step("charge", charge) if way == "async step" else charge()

    handle = (async_job if way.startswith("async") else job).spawn()
    sandbox.advance(hours=1)
    asks = way in ("step", "poll", "async step")
    error = EventTimeout if asks else TaskFailed
    with pytest.raises(error, match="cannot be stored: converting it raised AttributeError"):
        handle.result()
    assert done == ["charge"]
    if asks:
        app.answer(handle.task_id, "again")
    else:
        app.engine.requeue_task(task_id=handle.task_id)
    assert handle.result().number == 7


def test_step_that_discards_its_result_runs_once_and_returns_none(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    def send() -> memoryview:
        done.append("send")
        return memoryview(b"")

    @app.task
    def job(ctx: Context) -> None:
        done.append(ctx.step(Step("send", discard_result=True), send))
        ctx.step(Step("endless", discard_result=True), lambda: ["x" * 1_000_000] * 3_000)
        ctx.sleep("pause", 1)

    handle = job.spawn()
    sandbox.advance(seconds=1)
    assert (handle.status(), done) == ("completed", ["send", None, None])
    with pytest.raises(InvalidValue, match="cannot have returns="):
        Step("send", returns=int, discard_result=True)


def test_numpy_s_false_is_no_answer_of_a_poll(app: Dura, sandbox: Sandbox) -> None:
    np = pytest.importorskip("numpy")
    answers = [np.True_, np.False_]

    @app.task
    def job(ctx: Context) -> Any:
        return ctx.poll("ready", lambda: answers.pop(), every=1)

    handle = job.spawn()
    sandbox.advance(seconds=1)
    assert handle.result() is True


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    at: datetime | None = None


@pytest.mark.parametrize("way", ["spawn", "map", "engine"])
def test_child_that_was_spawned_without_notes_is_not_spawned_again(
    app: Dura, sandbox: Sandbox, done: list[object], way: str
) -> None:
    """A model with all fields set has no note, as every model that earlier releases have stored."""
    patches = [Patch(name=name, email=None, at=None) for name in "aab"]

    @app.task
    def update(patch: Patch) -> str | None:
        done.append(patch.name)
        return patch.name

    @app.task
    def job(ctx: Context) -> list[str | None]:
        results: Any = []
        if way == "map":
            results = ctx.map("update", update, patches)
        for patch in patches if way != "map" else ():
            if way == "spawn":
                results.append(update.spawn(patch).result())
            else:
                app.engine.spawn_task(name="update", params=update.definition.parameters.dump((patch,), {}))
                results.append(patch.name)
        ctx.sleep("pause", 1)
        return list(results)

    handle = job.spawn()
    sandbox.drain()
    patches[:] = [Patch(name=name) for name in "baa"]
    sandbox.advance(seconds=1)
    assert handle.result() == ["b", "a", "a"]
    assert len(done) == 3


def test_items_that_differ_only_in_what_is_set_keep_their_results(app: Dura, sandbox: Sandbox) -> None:
    patches = [Patch(), Patch(email=None)]

    @app.task
    def update(patch: Patch) -> list[str]:
        return list(patch.model_dump(exclude_unset=True))

    @app.task
    def job(ctx: Context) -> list[list[str]]:
        results = ctx.map("update", update, patches)
        ctx.sleep("pause", 1)
        return list(results)

    handle = job.spawn()
    sandbox.drain()
    patches.reverse()
    sandbox.advance(seconds=1)
    assert handle.result() == [["email"], []]


DEFERRED = """
import functools
from dataclasses import dataclass
from typing import NamedTuple, NotRequired, TypedDict
from dura import Limit

@app.task(limit=Limit("{order.number}"))
def job(ctx: dura.Context, order: Order, client: Client | None = None, more: Clients = None) -> list[Order]:
    return [ctx.step("load", load, None), ctx.step("same", functools.partial(Shop().same, order))]

@functools.cache
def load(client: Client) -> Order:
    return Order(1, {"line": Line(2, None)})

class Shop:
    def same(self, order: functools.Missing) -> Order | None:
        return order

@dataclass
class Order:
    number: int
    extras: Extras
    client: Client | None = None

class Extras(TypedDict):
    line: Line
    client: NotRequired[Client]

class Line(NamedTuple):
    count: int
    order: Order | None

type Clients = list[Client] | None
"""


def test_deferred_annotations_may_name_what_is_defined_later_or_never(
    app: Dura, monkeypatch: pytest.MonkeyPatch
) -> None:
    module: Any = type(sys)("deferred")
    module.app = app
    monkeypatch.setitem(sys.modules, "deferred", module)
    exec(compile(DEFERRED, "deferred.py", "exec", dont_inherit=True), vars(module))
    order = module.load(None)
    assert repr(module.job.spawn(order).result()) == repr([order, order])
