"""A rerun of a completed task from one of its steps."""

import asyncio
from functools import partial

import pytest

from cli.shop import run_command
from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    GiveUp,
    InvalidValue,
    RetryStrategy,
    Step,
    TaskFailed,
    current_context,
)
from dura.actions.request import Target
from dura.actions.spawning import RerunFromStep
from dura.actions.tasks import Cancel, Requeue
from dura.presentation.plans import sentences
from support.kinds import both_kinds, task_of


@pytest.fixture
def dura(app, capsys):
    return lambda command, *words: run_command(capsys, command, app.engine.database.path, *words)


def rerun(app, task, original, step):
    return task.handle(app.engine.rerun_task(original.task_id, from_step=step).task_id)


def words_of(app, request):
    found = sentences([request.plan(app.engine.database)], "app.db", app.engine.now())
    return " ".join(f"warning: {each.text}" if each.is_warning else each.text for each in found)


def order_of(app, kind, done, is_broken):
    def invoice():
        if is_broken:
            raise GiveUp("the template is missing")
        done.append(f"invoice {current_context().step_key()}")

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", done.append, "refund")
        await ctx.step("invoice", invoice)
        await ctx.sleep("rest", 60)
        await ctx.step("mail", done.append, "mail")

    return order


@both_kinds
def test_the_command_shows_its_plan_and_repeats_only_the_listed_steps(sandbox, app, done, dura, kind):
    original = order_of(app, kind, done, []).spawn()
    sandbox.advance(61)
    said = dura("rerun", original.task_id, "--from-step", "invoice")
    sandbox.advance(61)
    assert said.code == 0
    assert "The copy keeps step 'charge'.\nIt runs steps 'invoice', 'rest' and 'mail' again" in said.err
    assert [each.split()[0] for each in done] == ["charge", "invoice", "mail", "invoice", "mail"]
    assert done[1] != done[3]


@pytest.mark.parametrize(("answer", "code", "copies"), [("y", 0, 1), ("", 1, 0)])
def test_the_command_asks_on_a_terminal(sandbox, app, done, dura, monkeypatch, answer, code, copies):
    original = order_of(app, "ordinary", done, []).spawn()
    sandbox.advance(61)
    monkeypatch.setattr("dura.cli.acting.is_terminal", lambda _: True)
    monkeypatch.setattr("dura.cli.acting.ask", lambda _: answer)
    assert dura("rerun", original.task_id, "--from-step", "mail").code == code
    assert app.engine.task_counts_by_state().get("pending", 0) == copies
    assert dura("rerun", original.task_id, "--from-step", "mail", "--yes").code == 0


@both_kinds
def test_a_failed_copy_is_called_a_copy_and_undoes_nothing(sandbox, app, done, dura, caplog, kind):
    order = order_of(app, kind, done, is_broken := [])
    original = order.spawn()
    sandbox.advance(61)
    is_broken.append(True)
    copy = rerun(app, order, original, "invoice")
    with pytest.raises(TaskFailed):
        copy.result()
    assert "refund" not in done
    for text in dura("task", copy.task_id).out, dura("status").out, caplog.text:
        assert f"is a copy of task {original.task_id[-8:]}" in text
        assert "point of no return" not in text

    from_scratch = Requeue(target=Target(task_id=copy.task_id), keep_checkpoints=False)
    assert "warning: It will run its original's step 'charge' with new idempotency keys" in words_of(
        app, from_scratch
    )
    assert "the same" not in words_of(app, from_scratch)
    is_broken.clear()
    assert dura("requeue", copy.task_id).code == 0
    sandbox.advance(61)
    assert (copy.status(), done.count("charge")) == ("completed", 1)


def test_a_cancelled_copy_undoes_nothing(sandbox, app, done):
    order = order_of(app, "ordinary", done, [])
    original = order.spawn()
    sandbox.advance(61)
    copy = rerun(app, order, original, "invoice")
    sandbox.drain()
    assert "it runs no on_failure steps" in words_of(app, Cancel(target=Target(task_id=copy.task_id)))
    copy.cancel()
    sandbox.drain()
    assert (copy.status(), "refund" in done) == ("cancelled", False)


@pytest.mark.parametrize("way", ["child", "grandchild", "map", "child of a step"])
def test_the_copy_gets_a_new_reply_from_a_repeated_child(sandbox, app, done, way):
    @app.task
    def quote(to: str) -> None:
        done.append("quote")
        buy.handle(to).send(len(done))

    @app.task
    def broker(ctx: Context, to: str) -> None:
        quote.spawn(to).result()

    def spawn_in_step(to: str) -> None:
        quote.spawn(to)

    @app.task
    def buy(ctx: Context) -> list[int]:
        ctx.step("prepare", int)
        if way == "map":
            ctx.map("quotes", quote, [ctx.task_id])
        elif way == "child of a step":
            ctx.step("ask", spawn_in_step, ctx.task_id)
        else:
            (quote if way == "child" else broker).spawn(ctx.task_id)
        return [ctx.receive("price", int), ctx.receive("budget", int, topic="budget")]

    original = buy.spawn()
    original.send(50, topic="budget")
    assert original.result() == [1, 50]
    assert rerun(app, buy, original, "prepare").result() == [2, 50]


def test_an_earlier_child_is_shared_and_its_message_is_kept(sandbox, app, done):
    @app.task
    def quote(to: str) -> None:
        done.append("quote")
        buy.handle(to).send(7)

    @app.task
    def buy(ctx: Context) -> int:
        quote.spawn(ctx.task_id).result()
        ctx.step("prepare", done.append, "prepare")
        return ctx.receive("price", int)

    (original := buy.spawn()).result()
    assert rerun(app, buy, original, "prepare").result() == 7
    assert done == ["quote", "prepare", "prepare"]


def test_steps_that_began_before_the_chosen_one_stand_out(sandbox, app):
    failures = [OSError("busy")]

    def book_hotel() -> None:
        if failures:
            raise failures.pop()

    @app.task
    async def trip(ctx: AsyncContext) -> None:
        async def flight():
            await ctx.sleep("queue", 5)
            await ctx.step("flight", int)

        hotel = Step("hotel", retry=RetryStrategy(kind="fixed", base_seconds=60))
        await asyncio.gather(ctx.step(hotel, book_hotel), ctx.ask("approval", "Go?"), flight())
        await ctx.step("mail", int)

    original = trip.spawn()
    sandbox.advance(200)
    app.answer(original, True)
    original.result()
    plan = words_of(app, RerunFromStep(target=Target(task_id=original.task_id), step="flight"))
    assert "warning: It also repeats steps 'hotel' and 'approval', which began" in plan


def test_a_step_that_is_declared_earlier_stands_out(engine):
    task_id = engine.spawn_task(name="order", params=None, steps=["check", "charge", "mail"]).task_id
    claimed = engine.claim_task(worker_id="web1")
    for step in "charge", "check", "mail":
        engine.checkpoint(task_id=task_id, step_name=step, fn=int)
    engine.complete_run(run_id=claimed.run_id, result=None)
    assert RerunFromStep(target=Target(task_id=task_id), step="charge").plan(
        engine.database
    ).out_of_order == ("check",)


def _map_first(ctx, app, child):
    ctx.map("pages", child, [1])


def _leave_a_child(ctx, app, child):
    child.options(delay="1d").spawn(1)


def _name_by_id(ctx, app, child):
    ctx.step(f"lock {ctx.task_id}", int)


def _spawn_through_the_engine(ctx, app, child):
    with app.transaction() as tx:
        tx.spawn(child, 1)


def _send_in_a_block(ctx, app, child):
    receiver = child.handle(ctx.step("find", lambda: child.options(delay="1d").spawn(1).task_id))
    with app.transaction():
        receiver.send("hello")


@pytest.mark.parametrize(
    ("before", "why"),
    [
        (_map_first, "the map 'pages' belong to the original. Rerun from 'pages'"),
        (_leave_a_child, "which is sleeping. Rerun from"),
        (_name_by_id, "seems to contain the task's id"),
        (_spawn_through_the_engine, "would repeat the spawn of 'child'"),
        (_send_in_a_block, "would repeat the message to task"),
    ],
)
def test_a_rerun_that_could_repeat_an_earlier_effect_is_refused(sandbox, app, before, why):
    child = app.task(lambda number: None, name="child")

    @app.task
    def order(ctx: Context) -> None:
        before(ctx, app, child)
        ctx.step("invoice", int)

    def add_other_work():
        for _ in range(9):
            child.options(delay="1d").spawn(0).send("unrelated")
        sandbox.advance(600)

    add_other_work()
    (original := order.spawn()).result()
    sandbox.advance(600)
    add_other_work()
    counts = app.engine.task_counts_by_state()
    with pytest.raises(ActionRefused, match=why):
        rerun(app, order, original, "invoice")
    assert app.engine.task_counts_by_state() == counts


def test_other_parameters_steps_and_states_are_refused(sandbox, app, done, dura):
    original = order_of(app, "ordinary", done, []).spawn()
    again = partial(app.engine.rerun_task, original.task_id)
    sandbox.drain()
    with pytest.raises(ActionRefused, match="it is sleeping, not completed"):
        again(from_step="invoice")
    sandbox.advance(61)
    with pytest.raises(ActionRefused, match="Finished steps: 'charge', 'invoice', 'rest', 'mail'"):
        again(from_step="ship")
    with pytest.raises(InvalidValue, match="Leave out either `edit` or `from_step`"):
        again(from_step="invoice", edit=dict)
    assert dura("rerun", original.task_id, "copies=2", "--from-step", "invoice").code == 2
