"""In the sandbox, a mock can stand for a step's function."""

import sys
from contextlib import closing
from dataclasses import dataclass
from functools import partial, wraps
from unittest import mock

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, Step, TaskFailed
from dura.values.codecs.signatures import returns

HERE = sys.modules[__name__]


@dataclass
class Receipt:
    number: str
    items: list[str]


def charge(number: str) -> Receipt:
    raise NotImplementedError


async def acharge(number: str) -> Receipt:
    raise NotImplementedError


@pytest.fixture
def order(app, done):
    @app.task
    def order(ctx: Context) -> None:
        receipt = ctx.step("charge", charge, "o1")
        receipt.items.append("changed by the function")
        ctx.sleep("rest", 60)
        ctx.step("note", done.append, receipt)

    return order


@pytest.mark.parametrize("options", [{}, {"autospec": True}, {"new_callable": mock.Mock}], ids=str)
def test_a_step_returns_the_mock_s_result_also_in_a_replay(sandbox, order, done, options):
    with mock.patch.object(HERE, "charge", **options) as fake:
        handle = order.spawn()
        sandbox.advance(60)
        handle.result()
    fake.assert_called_once_with("o1")
    assert done == [fake.return_value]


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize(
    "options", [{"return_value": Receipt("r1", [])}, {"side_effect": [OSError, Receipt("r1", [])]}]
)
def test_a_given_result_keeps_its_type_in_check_replay(sandbox, order, done, options, autospec):
    with mock.patch.object(HERE, "charge", autospec=autospec, **options):
        sandbox.check_replay(order).result()
    assert done == [Receipt("r1", ["changed by the function"])]


@pytest.mark.slow
@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize("options", [{}, {"return_value": Receipt("r1", [])}])
def test_an_async_mock_is_awaited_once(sandbox, app, done, options, autospec):
    @app.task
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("note", done.append, await ctx.step("charge", acharge, "o1"))

    with mock.patch.object(HERE, "acharge", autospec=autospec, **options) as fake:
        sandbox.check_replay(order).result()
    fake.assert_awaited_once_with("o1")
    assert done == [fake.return_value]


@pytest.mark.parametrize(
    "options",
    [
        {"return_value": Receipt("r1", [])},
        {"side_effect": [Receipt("r1", [])]},
        {"wraps": lambda number: Receipt("r1", [])},
    ],
    ids=lambda options: next(iter(options)),
)
def test_a_mock_under_functools_wraps_stores_the_function_s_result_type(options):
    fake = wraps(charge)(mock.Mock(spec=charge, **options))
    codec = returns(fake)
    assert codec.load(codec.dump(fake("o1"))) == Receipt("r1", [])


def test_a_mock_under_functools_wraps_needs_no_return_value(sandbox, order, done):
    with mock.patch.object(HERE, "charge", wraps(charge)(mock.Mock(spec=charge))) as fake:
        order.spawn()
        sandbox.advance(60)
    assert done == [fake.return_value]


def test_mocks_stand_for_other_kinds_of_steps(sandbox, app):
    fake = mock.MagicMock()

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", fake.refund, "o1")
        ctx.transaction("book", fake.book)
        ctx.poll("ready", fake.ready, every=1)
        ctx.step("partial", partial(fake.pack, "o1"))
        ctx.step("lambda", lambda: fake.ship("o1"))
        ctx.step(Step("once", once=True, timeout=600), fake.mail)
        raise GiveUp("no")

    with pytest.raises(TaskFailed, match="GiveUp"):
        order.spawn().result()
    assert [name for name, *_ in fake.method_calls] == ["book", "ready", "pack", "ship", "mail", "refund"]


def test_a_task_s_function_may_be_a_mock_or_return_one(app):
    fake = mock.MagicMock()

    @app.task
    def welcome() -> None:
        return fake.send()

    assert welcome.spawn().result() is None
    assert app.task(name="fake")(fake.task).spawn("o1").result() is None
    fake.task.assert_called_once_with("o1")


@pytest.mark.parametrize(
    ("step", "options", "advice"),
    [
        (Step("charge", returns=Receipt), {}, "must be Receipt, not a mock. Set a return_value on the mock"),
        (Step("charge", returns=Receipt), {"return_value": 7}, "must be Receipt, not int"),
        ("charge", {"return_value": object()}, "NotStorable"),
    ],
)
def test_a_result_that_the_real_function_could_not_have_is_refused(app, step, options, advice):
    @app.task
    def order(ctx: Context) -> None:
        ctx.step(step, mock.MagicMock(**options))

    with pytest.raises(EventTimeout, match=advice):
        order.spawn().result()


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock])
@pytest.mark.parametrize("has_spec", [True, False])
def test_a_mock_can_be_the_function_of_an_undo_step(sandbox, app, make, has_spec):
    refund = make(spec=charge if has_spec else None, return_value=None)

    @app.task
    def refused(ctx: Context) -> None:
        ctx.on_failure("refund", refund, "7")
        raise GiveUp("out of stock")

    with pytest.raises(TaskFailed, match="out of stock"):
        refused.spawn().result()
    refund.assert_called_once_with("7")


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock])
def test_a_mock_with_a_spec_can_be_a_transaction_or_a_step_of_an_async_task(sandbox, app, make):
    book = make(spec=charge, return_value=None)

    @app.task(attempts=1)
    def ordinary(ctx: Context) -> None:
        ctx.transaction("book", book)

    @app.task(attempts=1)
    async def awaited(ctx: AsyncContext) -> None:
        await ctx.step("book", book, "7")

    ordinary.spawn().result()
    awaited.spawn().result()
    assert book.call_count == 2


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock])
def test_a_spy_has_the_result_type_of_its_function_under_real_workers(tmp_path, make):
    def book(number: str) -> Receipt:
        return Receipt(number, [])

    app, spy = Dura(tmp_path / "shop.db"), make(spec=book, wraps=book)

    @app.task(attempts=1)
    def order(ctx: Context) -> Receipt:
        return ctx.step("book", spy, "o1")

    with closing(app.engine), app.workers():
        assert order.spawn().result(timeout=60) == Receipt("o1", [])
    spy.assert_called_once_with("o1")


@pytest.mark.parametrize("spec", [None, acharge], ids=["plain", "spec"])
def test_an_async_mock_counts_as_async_in_an_ordinary_task(sandbox, app, spec):
    book = mock.AsyncMock(spec=spec, return_value=None)

    @app.task(attempts=1)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", book, "o1")

    @app.task(attempts=1)
    def booking(ctx: Context) -> None:
        ctx.transaction("book", book)

    with pytest.raises(TaskFailed, match="'refund' is async"):
        order.spawn().result()
    with pytest.raises(TaskFailed, match="cannot be async"):
        booking.spawn().result()
    book.assert_not_called()
