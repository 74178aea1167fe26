"""A definition finds out whether its function takes a context, whether it is async, and what it returns."""

import asyncio
import decimal
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from functools import partial, wraps
from typing import Annotated, Any

import pytest

import dura
from dura import AsyncContext, Dura, InvalidValue

Ctx = dura.Context
Noted = Annotated[Ctx, "a note"]
DAY = date(2026, 1, 2)


def logged(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def test_aliases_of_the_context_are_recognised(app: Dura) -> None:
    def alias(ctx: Ctx) -> str:
        return ctx.name

    def annotated(ctx: Noted) -> str:
        return ctx.name

    def unknown(ctx: only_for_types.Context) -> str:  # type: ignore[name-defined]  # noqa: F821
        return str(ctx.name)

    functions: list[Any] = [alias, annotated, unknown, partial(alias), logged(alias)]
    for number, function in enumerate(functions):
        assert app.task(name=f"t{number}")(function).spawn().result() == f"t{number}"


def test_foreign_context_gets_duras_with_a_warning(app: Dura, caplog: pytest.LogCaptureFixture) -> None:
    def rounded(context: decimal.Context) -> str:
        return type(context).__module__

    task: Any = app.task(rounded)
    assert "has the type decimal.Context, which is not dura's context class" in caplog.text
    assert task.spawn().result() == dura.Context.__module__


def test_async_objects_partials_and_wrappers_with_a_context_are_async(app: Dura) -> None:
    class Sender:
        async def __call__(self) -> date:
            return DAY

    async def send(ctx: AsyncContext) -> date:
        await ctx.step("nothing", lambda: None)
        return DAY

    functions: list[Any] = [Sender(), partial(Sender()), partial(send), logged(send), partial(logged(send))]
    for number, function in enumerate(functions):
        task = app.task(name=f"t{number}")(function)
        assert task.definition.is_async
        assert task.spawn().result() == DAY


def test_wrapper_without_a_context_may_run_its_own_event_loop(app: Dura) -> None:
    async def send() -> date:
        return DAY

    task = app.task(wraps(send)(lambda: asyncio.run(send())))
    assert not task.definition.is_async
    assert task.spawn().result() == DAY


def test_wrapper_of_an_ordinary_function_cannot_take_an_async_context(app: Dura) -> None:
    def send(ctx: AsyncContext) -> None: ...

    with pytest.raises(InvalidValue, match="must be Context"):
        app.task(logged(send))


def test_result_of_a_generator_is_none_whatever_it_yields(app: Dura) -> None:
    def days() -> Iterator[date]:
        yield DAY

    def some() -> Iterable[date]:
        yield DAY

    def bare():  # type: ignore[no-untyped-def]
        yield DAY

    functions: list[Any] = [days, partial(days), logged(days), logged(some), logged(bare)]
    for number, function in enumerate(functions):
        codec = app.task(name=f"t{number}")(function).definition.returns
        assert codec.load(codec.dump(None)) is None


def test_decorator_may_collect_the_items_of_a_generator(app: Dura) -> None:
    def days() -> list[date]:  # type: ignore[misc]
        yield DAY

    assert app.task(wraps(days)(lambda: list(days()))).spawn().result() == [DAY]
