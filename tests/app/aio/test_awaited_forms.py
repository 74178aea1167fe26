"""No way to write an `await` counts as a missing one. Plain Python is the judge of whether a coroutine runs."""

import itertools
import textwrap
import warnings
from contextlib import suppress

import pytest

from dura.app.missing_await import needs_await

pytestmark = pytest.mark.borrowed

EXPRESSIONS = [
    "{}", "({} or no)", "(no or {})", "({} and yes)", "(yes and {})", "(yes and {} or no)", "({} if yes else no)",
    "(no if no else {})", "(yes if {} else no)", "(y := {})", "[{}, not no][0]", "({}, 1 == yes)[0]", "(not {})",
    "({} == 1)", "({} in (1, 2))", "(taker == {})", "[z for z in [{}] if z][0]", "(lambda z: z)({})",
    "({} is False)",
]  # fmt: skip

STATEMENTS = [
    "await {}", "x = {}\nawait x", "x = {}\nawait (x or no)", "x = {}\nif x:\n    await x",
    "x = {}\nx and await x", "x = {}\nif x:\n    await locals()['x']", "x = w = {}\nif x:\n    await w",
    "x, w = {}, no\nawait (w or x or w)", "if x := {}:\n    await x",
    "match {}:\n    case 1:\n        pass\n    case x if x:\n        await x",
    "x = {}\ntry:\n    assert x\nfinally:\n    await x", "x = {}\nif x is not False:\n    await x",
]  # fmt: skip


class Judge:
    """Stands for a context, and for an object whose comparison returns the other operand."""

    __hash__ = None

    def __init__(self):
        self.has_run = self.is_blamed = False

    @needs_await
    async def step(self):
        self.has_run = True

    def _not_awaited(self, *_):
        self.is_blamed = True

    def __eq__(self, other):
        return other


def judged(body):
    names, judge = {}, Judge()
    exec(f"async def job(ctx, taker, yes=True, no=None):\n{textwrap.indent(body, '    ')}", names)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)
        with suppress(StopIteration, TypeError, AssertionError, IndexError):
            names["job"](judge, judge).send(None)
    return judge


@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_coroutine_that_runs_is_never_blamed(statement):
    have_run = 0
    for outer, inner in itertools.product(EXPRESSIONS, repeat=2):
        body = statement.format(outer.format(inner.format("ctx.step()")))
        with suppress(SyntaxError):  # A comprehension cannot iterate over an assignment.
            judge = judged(body)
            assert not (judge.has_run and judge.is_blamed), body
            have_run += judge.has_run
    assert have_run > 100


@pytest.mark.parametrize(
    "body",
    [
        "ctx.step()", "return ctx.step() and yes", "return not ctx.step()", "return ctx.step() == 1",
        "if no or ctx.step() or no:\n    return 1", "x = ctx.step()\nreturn x and yes", "assert ctx.step()",
        "return ctx.step() == False", "return ctx.step() != ''", "return ctx.step() == -1", "return ctx.step() is False",
        "if ctx.step() is not True:\n    return 1", "x = ctx.step()\nreturn x is True",
    ],
)  # fmt: skip
def test_a_coroutine_that_is_certainly_lost_is_blamed(body):
    assert judged(body).is_blamed


@pytest.mark.parametrize("body", ["return ctx.step() is None", "x = ctx.step()\nreturn x is not None"])
def test_a_test_for_none_is_not_blamed(body):
    assert not judged(body).is_blamed
