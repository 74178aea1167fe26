"""The form of a step's result is recorded when the step does not succeed, so that a result given by hand can be checked."""

import json
import traceback
from dataclasses import dataclass

import pytest

from dura import AsyncContext, GiveUp, InvalidValue, RetryAfter
from dura.values.codecs.builder import form_of
from support.scenarios.kinds import task_of
from support.stores.stores import rows


@dataclass
class Receipt:
    number: int


@dataclass
class Tree:
    branches: list[Tree]


def forms(app):
    found = rows(app.engine.database.path, "SELECT step_name, result_form FROM dura_calls WHERE tried = 1")
    return {step: form and json.loads(form) for step, form in found}


@pytest.mark.parametrize("kind", ["ordinary", "async"])
@pytest.mark.parametrize("error", [ConnectionError(), RetryAfter(5), GiveUp("no")], ids=repr)
def test_a_step_that_fails_or_pauses_records_its_form_and_one_that_succeeds_does_not(
    sandbox, app, kind, error
):
    def load() -> int:
        return 1

    def charge() -> Receipt:
        raise error

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("load", load)
        await ctx.step("charge", charge)

    order.spawn()
    sandbox.drain()
    assert forms(app) == {"charge": form_of(Receipt)}


def test_a_type_that_contains_itself_is_noticed_far_from_the_limit_of_recursion():
    with pytest.raises(InvalidValue, match="is a recursive type") as raised:
        form_of(Tree)
    assert len(traceback.extract_tb(raised.value.__context__.__traceback__)) < 20


def unknown():
    raise ConnectionError


def endless() -> Tree:
    raise ConnectionError


@pytest.mark.parametrize("charge", [unknown, endless])
def test_a_type_that_is_unknown_or_has_no_form_records_none(sandbox, app, charge):
    @task_of(app, "ordinary")
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", charge)

    handle = order.spawn()
    sandbox.drain()
    assert (forms(app), handle.status()) == ({"charge": None}, "sleeping")
