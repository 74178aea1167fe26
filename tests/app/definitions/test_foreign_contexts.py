"""A class of the application that is named `Context` is not dura's."""

import decimal
from typing import Protocol, TypedDict

from dura import Dura
from dura.testing import Sandbox


class Context(TypedDict):
    name: str


class Interfaces:
    class Context(Protocol):
        name: str


def test_it_is_the_type_of_an_argument(sandbox: Sandbox) -> None:
    @Dura("app.db").task
    async def greet(ctx: Context, to: str) -> str:
        return f"{ctx['name']} at {to}"

    assert greet.spawn({"name": "Ada"}, "home").result() == "Ada at home"


def test_a_protocol_and_a_wrong_import_still_stand_for_duras(sandbox: Sandbox) -> None:
    def by_protocol(context: Interfaces.Context) -> str:
        return context.name

    def by_mistake(ctx: decimal.Context) -> str:
        return ctx.name  # type: ignore[attr-defined, no-any-return]

    for function in (by_protocol, by_mistake):
        assert Dura("app.db").task(function).spawn().result() == function.__name__  # type: ignore[call-arg]
