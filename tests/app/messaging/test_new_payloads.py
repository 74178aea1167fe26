"""An event or an answer is checked until a run has accepted it, and never afterwards."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

import pytest
from pydantic import AfterValidator, Field, StringConstraints

from cli.program.shop import run_command
from dura import AsyncContext, Context, Dura, Question, Unfit
from dura.testing import UnsafeDeploy, check_deploy
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows


@dataclass
class Paid:
    reference: str


@dataclass
class Declined:
    reference: str


def at_most(bound):
    """Return a type whose bound no form can express, so that only the worker checks it."""

    def check(number):
        if number > bound:
            raise ValueError(f"at most {bound} is allowed")
        return number

    return Annotated[int, AfterValidator(check)]


Percent = Annotated[int, Field(le=50)]


def command(capsys, app, name, *arguments):
    done = run_command(capsys, name, app.engine.database.address, *arguments)
    assert done.code == 0, done.err
    return done.out


@both_kinds
@pytest.mark.parametrize(
    ("declared", "sent", "given", "value"),
    [
        (Percent, 90, 40, 40),
        (Paid | Declined, {"reference": "r"}, {"$Declined": {"reference": "r"}}, Declined("r")),
        (Paid, Declined("r"), {"reference": "s"}, Paid("s")),
    ],
    ids=["bound", "two members", "other class"],
)
def test_a_refused_event_waits_for_set_result(sandbox, app, done, capsys, kind, declared, sent, given, value):
    @task_of(app, kind)
    async def offer(ctx: AsyncContext) -> None:
        try:
            payload = await ctx.wait_for_event("offer", declared)
        finally:
            await ctx.step("tidy", list)
        await ctx.step("use", done.append, payload)

    handle = offer.spawn()
    app.emit("offer", sent)
    sandbox.advance(minutes=5)
    assert done == []
    command(capsys, app, "set-result", handle.task_id, "offer", "--value", json.dumps(given))
    sandbox.advance(days=1)
    assert done == [value]


def test_each_of_several_events_that_arrived_together_is_checked(sandbox, app, done, capsys):
    @app.task
    async def offer(ctx: AsyncContext) -> None:
        done.append(await asyncio.gather(*(ctx.wait_for_event(name, Percent) for name in "abc")))

    handle = offer.spawn()
    sandbox.drain()
    for name, percent in zip("abc", (90, 80, 10), strict=True):
        app.emit(name, percent)
    for name in "ab":
        sandbox.advance(minutes=5)
        assert done == []
        command(capsys, app, "set-result", handle.task_id, name, "--value", "20")
    sandbox.advance(days=1)
    assert done == [[20, 20, 10]]


def test_an_event_whose_refusal_was_caught_is_refused_in_each_replay(sandbox, app, done):
    @app.task
    def offer(ctx: Context) -> None:
        with suppress(Unfit):
            done.append(ctx.wait_for_event("offer", Percent))
        ctx.step("go on", list)
        ctx.sleep("rest", 60)

    app.emit("offer", 90)
    handle = offer.spawn()
    sandbox.advance(61)
    assert (handle.status(), done) == ("completed", [])


@both_kinds
def test_a_task_with_a_refused_event_can_be_undone(sandbox, app, done, kind):
    @task_of(app, kind)
    async def offer(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "released")
        await ctx.step("reserve", list)
        await ctx.step("give", done.append, await ctx.wait_for_event("offer", Percent))

    handle = offer.spawn()
    app.emit("offer", 90)
    sandbox.drain()
    handle.cancel()
    sandbox.advance(days=1)
    assert (handle.status(), done) == ("cancelled", ["released"])


@both_kinds
def test_each_refused_answer_is_asked_again_with_the_reason(sandbox, app, kind):
    @task_of(app, kind)
    async def budget(ctx: AsyncContext) -> list[int]:
        return await ctx.ask_all(*(Question(name, "How much?", at_most(50)) for name in "abc"))

    handle = budget.spawn()
    sandbox.drain()
    for name, amount in zip("abc", (90, 80, 10), strict=True):
        app.answer(handle, amount, question=name)
    for name in "ab":
        sandbox.drain()
        [asked] = app.engine.open_questions(handle.task_id)
        assert asked.step == name
        assert "at most 50 is allowed" in asked.question
        app.answer(handle, 20, question=name)
    assert handle.result() == [20, 20, 10]


def release(kind, declared, done):
    app = Dura("shop.db")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        values = [await ctx.wait_for_event("offer", declared), await ctx.ask("grant", "How much?", declared)]
        await ctx.wait_for_event("paid")
        await ctx.step("ship", done.append, values)

    return app, order


@both_kinds
@pytest.mark.parametrize("before", [int, at_most(50)], ids=["no bound", "higher bound"])
def test_a_tighter_bound_does_not_stop_values_that_were_used(sandbox, done, kind, before):
    app, order = release(kind, before, done)
    handle = order.spawn()
    app.emit("offer", 40)
    sandbox.drain()
    app.answer(handle, 40)
    sandbox.drain()
    sandbox.add(newer := release(kind, at_most(30), done)[0])
    check_deploy(newer)
    app.emit("paid")
    sandbox.drain()
    assert done == [[40, 40]]


def test_a_dry_run_reports_an_unread_event_that_new_code_would_refuse(sandbox, done):
    app, order = release("ordinary", Paid | Declined, done)
    order.spawn()
    sandbox.drain()
    app.emit("offer", Declined("r"))
    check_deploy(app)
    with pytest.raises(UnsafeDeploy, match="It was sent as Declined"):
        check_deploy(release("ordinary", Paid, done)[0])


def test_the_task_gets_the_value_that_was_sent_and_not_what_pydantic_makes_of_it(sandbox, app):
    @app.task
    def note(ctx: Context) -> str:
        return ctx.wait_for_event("note", Annotated[str, StringConstraints(strip_whitespace=True)])

    app.emit("note", " late ")
    assert note.spawn().result() == " late "


def test_parameters_and_messages_are_not_checked_against_constraints(sandbox, app):
    @app.task
    def count(ctx: Context, number: Percent) -> list[int]:
        return [number, ctx.receive("more", Percent)]

    handle = count.spawn(90)
    handle.send(80)
    assert handle.result() == [90, 80]


def test_classes_are_shown_nowhere_and_survive_a_rerun(sandbox, app, done, capsys):
    either = list[Paid | Declined]

    @app.task
    def order(ctx: Context) -> None:
        got = ctx.wait_for_event("bank", either) + ctx.ask("clerk", "Paid?", either)
        ctx.publish(got)
        ctx.step("note", done.append, [*got, ctx.receive("shop", Paid | Declined)])

    handle = order.spawn()
    app.emit("bank", [Declined("r1")])
    handle.send(Declined("r3"))
    sandbox.drain()
    app.answer(handle, [Declined("r2")])
    sandbox.drain()
    address = app.engine.database.address
    stored = "SELECT payload FROM events UNION ALL SELECT value FROM dura_messages UNION ALL SELECT value FROM dura_items"
    shown = [str(rows(address, f"{stored} UNION ALL SELECT state FROM checkpoints"))]
    for words in (["events"], ["task", handle.task_id]):
        shown += [command(capsys, app, *words), command(capsys, app, *words, "--json")]
    assert all("r1" in text and "Declined" not in text and "$dura" not in text for text in shown), shown
    command(capsys, app, "rerun", handle.task_id, "--from-step", "note", "--yes")
    sandbox.advance(days=1)
    assert done == [[Declined("r1"), Declined("r2"), Declined("r3")]] * 2


@pytest.mark.parametrize("takes_context", [False, True])
def test_a_retry_does_not_take_a_list_of_other_classes_for_its_earlier_message(sandbox, app, takes_context):
    sent = [[Paid("r")], [Declined("r")]]

    @app.task
    def books(ctx: Context) -> list[list[Paid | Declined]]:
        return [ctx.receive(name, list[Paid | Declined]) for name in "ab"]

    receiver, left = books.spawn(), sent.copy()

    def tell() -> None:
        receiver.send(left.pop(0))
        if left:
            raise ConnectionError

    def in_step(ctx: Context) -> None:
        ctx.step("tell", tell)

    app.task(in_step if takes_context else tell, repeat_spawns=False).spawn()
    sandbox.advance(hours=1)
    assert receiver.result() == sent
