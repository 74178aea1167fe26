"""Waiting tasks continue after a deployment with new, removed, reordered and renamed steps, unless their values do not fit."""

from collections.abc import Callable
from typing import Any

import pytest

from dura import Context, Dura, EventTimeout, Step
from dura.store.claim_state.held_claim import current
from dura.testing import Sandbox
from support.stores.stores import rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def deploy(app: Dura, **functions: Callable[..., Any]) -> None:
    """Replace the tasks of the application, as a new version of the program has them."""
    app.tasks.clear()
    for name, function in functions.items():
        app.task(name=name)(function)


def version_1(ctx: Context) -> list[str]:
    first = ctx.step("a", effect, "a")
    second = ctx.step("b", effect, "b")
    ctx.sleep("night", 60)
    return [first, second]


done: list[str] = []


def effect(what: str) -> str:
    done.append(what)
    return what.upper()


@pytest.fixture(autouse=True)
def nothing_done() -> None:
    done.clear()


def reordered(ctx: Context) -> list[str]:
    second = ctx.step("b", effect, "b")
    first = ctx.step("a", effect, "a")
    ctx.sleep("night", 60)
    return [first, second]


def with_a_new_step(ctx: Context) -> list[str]:
    first = ctx.step("a", effect, "a")
    new = ctx.step(Step("new", new=True), effect, "new")
    second = ctx.step("b", effect, "b")
    ctx.sleep("night", 60)
    return [first, new, second]


def without_a_step(ctx: Context) -> list[str]:
    ctx.sleep("night", 60)
    return [ctx.step("b", effect, "b")]


def renamed(ctx: Context) -> list[str]:
    first = ctx.step(Step("first", was="a"), effect, "a")
    ctx.sleep("night", 60)
    return [first, ctx.step("b", effect, "b")]


@pytest.mark.parametrize(
    ("version_2", "result", "effects", "unreached"),
    [
        (reordered, ["A", "B"], ["a", "b"], None),
        (with_a_new_step, ["A", "NEW", "B"], ["a", "b", "new"], None),
        (without_a_step, ["B"], ["a", "b"], '["a"]'),
        (renamed, ["A", "B"], ["a", "b"], None),
    ],
)
def test_a_sleeping_task_goes_on_with_changed_steps_and_repeats_none(
    version_2: Callable[..., Any],
    result: list[str],
    effects: list[str],
    unreached: str | None,
    app: Dura,
    sandbox: Sandbox,
) -> None:
    deploy(app, job=version_1)
    handle = app.tasks["job"].spawn()
    sandbox.drain()
    deploy(app, job=version_2)
    sandbox.advance(minutes=2)
    assert app.tasks["job"].handle(handle.task_id).result() == result
    assert done == effects
    assert rows(app.engine.db_path, "SELECT unreached FROM runs") == [(unreached,)]


def test_a_task_that_has_crashed_after_a_removed_step_is_undone_once_the_step_is_back(app, sandbox):
    def before(ctx: Context) -> None:
        ctx.on_failure("release", effect, "release")
        ctx.step("charge", effect, "charge")
        ctx.on_failure("refund", effect, "refund")
        if done == ["charge"]:
            current.get().ended = True  # The run writes nothing more, as if its worker had been killed.
        ctx.sleep("night", 60)

    def after(ctx: Context) -> None:
        ctx.on_failure("release", effect, "release")
        ctx.sleep("night", 60)

    deploy(app, job=before)
    handle = app.tasks["job"].spawn()
    sandbox.drain()
    deploy(app, job=after)
    handle.cancel()
    sandbox.advance(hours=1)
    with pytest.raises(EventTimeout, match=r"UndoFailed.*before it reached 'charge'"):
        handle.result()
    assert done == ["charge"]
    deploy(app, job=before)
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["charge", "refund", "release"])


def test_a_renamed_task_says_what_it_was_called(app: Dura, sandbox: Sandbox) -> None:
    deploy(app, old_name=version_1)
    handle = app.tasks["old_name"].spawn()
    sandbox.drain()
    app.tasks.clear()
    renamed_task = app.task(name="new_name", was="old_name")(version_1)
    sandbox.advance(minutes=2)
    assert renamed_task.handle(handle.task_id).result() == ["A", "B"]


def greet(name: str) -> str:
    return f"hello {name}"


def greet_politely(name: str, title: str) -> str:
    return f"hello {title} {name}"


def greet_if_asked(name: str, title: str = "Dr") -> str:
    return f"hello {title} {name}"


def test_a_task_whose_parameters_no_longer_fit_is_left_to_other_workers(app: Dura, sandbox: Sandbox) -> None:
    deploy(app, greet=greet)
    handle = app.tasks["greet"].spawn("Ann")
    deploy(app, greet=greet_politely)
    sandbox.drain()
    assert handle.status() == "sleeping"
    [(cause, why)] = rows(app.engine.db_path, "SELECT sleep_cause, unfit FROM runs")
    assert cause == "deferred"
    assert "has no value for the parameter title" in why
    deploy(app, greet=greet_if_asked)
    sandbox.advance(minutes=1)
    assert app.tasks["greet"].handle(handle.task_id).result() == "hello Dr Ann"


def test_a_task_whose_parameters_can_no_longer_be_stored_is_left_to_other_workers(
    app: Dura, sandbox: Sandbox
) -> None:
    def greet_a_sandbox(name: Sandbox) -> None: ...

    deploy(app, greet=greet)
    handle = app.tasks["greet"].spawn("Ann")
    deploy(app, greet=greet_a_sandbox)
    sandbox.advance(minutes=1)
    [(cause, attempt)] = rows(app.engine.db_path, "SELECT sleep_cause, attempt FROM runs")
    assert (cause, attempt) == ("deferred", 1)
    deploy(app, greet=greet)
    sandbox.advance(minutes=1)
    assert handle.status() == "completed"


def test_a_task_whose_stored_result_no_longer_fits_is_left_to_other_workers(
    app: Dura, sandbox: Sandbox
) -> None:
    def counts(ctx: Context) -> int:
        number = ctx.step("count", lambda: 5)
        ctx.sleep("night", 60)
        return number

    def words(ctx: Context) -> str:
        word = ctx.step(Step("count", returns=str), lambda: "five")
        ctx.sleep("night", 60)
        return word

    deploy(app, job=counts)
    handle = app.tasks["job"].spawn()
    sandbox.drain()
    deploy(app, job=words)
    sandbox.advance(minutes=2)
    assert handle.status() == "sleeping"
    deploy(app, job=counts)
    sandbox.advance(minutes=2)
    assert handle.result() == 5
