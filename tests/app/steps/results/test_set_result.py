"""Results that operators give to steps by hand."""

import asyncio
import json
import threading
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NoReturn

import pytest

from cli.program.shop import run_command
from dura import AsyncContext, Context, Dura, GiveUp, Handle, Rate, Step, StepFailed
from dura.errors import ActionRefused, InvalidValue
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.stores.stores import dump, rows


class Card(Enum):
    DEBIT = 1
    CREDIT = 2


@dataclass
class Charge:
    amount: Decimal
    on: date
    card: Card = Card.DEBIT
    settled: bool = False
    within: timedelta | None = None


def bank_is_down() -> str:
    raise OSError("the bank is down")


def declined() -> Charge:
    raise GiveUp("declined")


def give(app: Dura, handle: Handle[Any], step: str, value: Any) -> None:
    app.engine.set_step_result(handle.task_id, step, value, actor="ana")


def refusal(app: Dura, handle: Handle[Any], step: str, value: Any = "x") -> str:
    before = dump(app.engine.db_path)
    with pytest.raises((ActionRefused, InvalidValue)) as raised:
        give(app, handle, step, value)
    assert dump(app.engine.db_path) == before
    return str(raised.value)


def state(app: Dura, handle: Handle[Any]) -> str:
    return app.engine.get_task(handle.task_id).state


def test_a_step_between_two_attempts_is_not_called_again(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def order(ctx: Context) -> str:
        ctx.step("reserve", int)
        return ctx.scope("eu").step("charge", bank_is_down) + ctx.step("mail", str, "!")

    handle = order.spawn()
    assert "No step's result can be set" in refusal(app, handle, "eu/charge")
    sandbox.drain()
    for name in ("charge", "mail"):
        assert "these steps: 'eu/charge'. Finished steps: 'reserve'." in refusal(app, handle, name)
    assert "never overwritten" in refusal(app, handle, "reserve")
    assert "result must be text, not 7" in refusal(app, handle, "eu/charge", 7)
    give(app, handle, "eu/charge", "ch_0")
    give(app, handle, "eu/charge", "ch_1")
    sandbox.drain()
    assert handle.result() == "ch_1!"
    assert "the task is completed" in refusal(app, handle, "eu/charge")


def test_the_command_resumes_a_failed_task_with_a_value_as_people_spell_it(
    app: Dura, sandbox: Sandbox, done: list[object], capsys: pytest.CaptureFixture[str]
) -> None:
    @app.task
    def order(ctx: Context) -> None:
        ctx.step("reserve", done.append, "reserve")
        done.append(ctx.step("charge", declined))

    handle = order.spawn()
    sandbox.drain()
    advice = run_command(capsys, "why", app.engine.db_path, handle.task_id).out
    assert "set the result of step 'charge' with `dura set-result`" in advice
    words = ("set-result", app.engine.db_path, handle.task_id[-8:], "charge", "--actor=ana", "--value")
    for wrong, said in (
        ('{"amount": 1, "on": "soon"}', "result.on must be a date"),
        ('{"amount": 1, "on": "2026-01-31", "setled": true}', "result.setled is not one of the fields"),
        ('{"amount": "[hidden]"}', "placeholder for a secret value"),
        ("ch_1", "is not JSON"),
    ):
        refused = run_command(capsys, *words, wrong)
        assert (refused.code, said in refused.err, state(app, handle)) == (2, True, "failed")
    value = '{"amount": 0.10000000000000000001, "on": "31.01.2026", "card": "credit", "settled": "yes", "within": "2h"}'
    [outcome] = run_command(capsys, *words, value, "--json").json["outcomes"]
    assert (outcome["done"], outcome["before"]) == (True, "failed")
    sandbox.drain()
    amount = Decimal("0.10000000000000000001")
    assert done == ["reserve", Charge(amount, date(2026, 1, 31), Card.CREDIT, True, timedelta(hours=2))]
    page = run_command(capsys, "task", app.engine.db_path, handle.task_id).out
    assert "by hand (ana)" in page
    [entry] = run_command(capsys, "audit", app.engine.db_path, "--json").json["audit"]
    assert (entry["value"]["action"], entry["value"]["before"]) == ("set-result", "failed")
    assert json.loads(entry["value"]["after"])["charge"]["on"] == "2026-01-31"


@pytest.mark.parametrize("step", ["fetch_token", "otp:user_7"])
def test_the_audit_hides_the_result_of_a_step_with_a_secret_name(
    app: Dura, sandbox: Sandbox, capsys: pytest.CaptureFixture[str], step: str
) -> None:
    @app.task
    def login(ctx: Context) -> None:
        ctx.step(step, bank_is_down)

    handle = login.spawn()
    sandbox.drain()
    give(app, handle, step, "s3cr3t" * 200)
    give(app, handle, step, "s3cr3t")
    for words in (["audit"], ["audit", "--json"], ["task", handle.task_id]):
        assert "s3cr3t" not in run_command(capsys, words[0], app.engine.db_path, *words[1:]).out
    assert "s3cr3t" in run_command(capsys, "audit", app.engine.db_path, "--reveal").out


def test_a_failure_that_the_function_has_gone_on_from_stays(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def order(ctx: Context) -> None:
        try:
            ctx.step("charge", declined)
        except StepFailed:
            ctx.wait_for_event("paid")
        ctx.step("ship", declined)

    handle = order.spawn()
    sandbox.drain()
    assert "has already continued" in refusal(app, handle, "charge")
    assert "dura emit" in refusal(app, handle, "paid")
    app.emit("paid")
    sandbox.drain()
    assert state(app, handle) == "failed"
    assert "has already continued" in refusal(app, handle, "charge")


def test_a_parent_gets_the_result_of_a_child_that_was_resumed(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def child(ctx: Context) -> str:
        return ctx.step(Step("charge", attempts=1), bank_is_down)

    @app.task
    def parent(ctx: Context) -> str:
        return child.spawn().result()

    handle = parent.spawn()
    sandbox.drain()
    [(child_id,)] = rows(app.engine.db_path, "SELECT task_id FROM tasks WHERE parent_id IS NOT NULL")
    give(app, child.handle(child_id), "charge", "ch_1")
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert handle.result() == "ch_1"


def test_a_task_that_is_cancelled_or_undoes_its_steps_is_refused(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", bank_is_down)
        ctx.step("charge", bank_is_down)

    undoing, cancelled = order.spawn(), order.spawn()
    sandbox.drain()
    app.engine.cancel_task(undoing.task_id)
    app.engine.cancel_task(cancelled.task_id, undo=False)
    sandbox.drain()
    for step in ("charge", "refund"):
        assert "started to run its undo steps" in refusal(app, undoing, step)
    assert "pause its queue and requeue it" in refusal(app, cancelled, "charge")
    app.engine.requeue_task(cancelled.task_id)
    give(app, cancelled, "charge", "ch_1")
    sandbox.drain()
    assert state(app, cancelled) == "completed"


def test_a_poll_takes_an_answer_and_one_that_does_not_fit_is_corrected(app: Dura, sandbox: Sandbox) -> None:
    def look() -> date | None:
        return None

    @app.task
    def order(ctx: Context) -> int:
        day = ctx.poll("shipped", look, every=3600).day
        ctx.wait_for_event("arrived")
        return day

    handle = order.spawn()
    sandbox.drain()
    assert "cannot be null or false" in refusal(app, handle, "shipped", None)
    give(app, handle, "shipped", "soon")
    sandbox.drain()
    sandbox.advance(minutes=5)
    give(app, handle, "shipped", "2026-01-31")
    sandbox.drain()
    assert "continued with the result that ana set" in refusal(app, handle, "shipped", "2026-01-01")
    app.emit("arrived")
    sandbox.drain()
    assert handle.result() == 31


def test_a_result_is_corrected_after_the_function_has_failed_on_it(app: Dura, sandbox: Sandbox) -> None:
    @app.task(attempts=1)
    def order(ctx: Context) -> Any:
        return ctx.step(Step("charge", returns=Any), declined)["id"]

    handle = order.spawn()
    for value in ({"ID": 1}, {"id": 1}):
        sandbox.drain()
        assert state(app, handle) == "failed"
        give(app, handle, "charge", value)
    sandbox.drain()
    assert handle.result() == 1


def test_a_correction_may_have_the_type_of_newer_code(app: Dura, sandbox: Sandbox) -> None:
    kinds: list[type] = [str]

    @app.task
    def order(ctx: Context) -> Any:
        return ctx.step(Step("charge", returns=kinds[-1]), bank_is_down)

    handle = order.spawn()
    sandbox.drain()
    kinds.append(int)
    give(app, handle, "charge", "seven")
    sandbox.drain()
    give(app, handle, "charge", 7)
    sandbox.drain()
    assert handle.result() == 7


def test_a_step_that_waits_for_a_rate_needs_no_turn(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def order(ctx: Context) -> str:
        return ctx.step(Step("charge", rate=Rate("bank", 1, per=3600)), str, "called")

    first, second = order.spawn(), order.spawn()
    sandbox.drain()
    give(app, second, "charge", "given")
    sandbox.drain()
    assert (first.result(), second.result()) == ("called", "given")


@pytest.mark.parametrize("attempts", [1, 5])
@pytest.mark.parametrize("name", ["pay", "charge"])
def test_a_renamed_step_is_known_by_both_names(app: Dura, sandbox: Sandbox, attempts: int, name: str) -> None:
    @app.task
    def order(ctx: Context) -> str:
        return ctx.step(Step("pay", was="charge", attempts=attempts), bank_is_down)

    handle = order.spawn()
    sandbox.drain()
    assert "must be text" in refusal(app, handle, name, 7)
    give(app, handle, name, "ch_1")
    sandbox.drain()
    assert handle.result() == "ch_1"


@pytest.mark.parametrize("was", [None, "charge"])
@pytest.mark.parametrize("answer", [None, "fail"])
def test_a_step_in_doubt_takes_a_result_in_place_of_an_answer(
    app: Dura, sandbox: Sandbox, capsys: pytest.CaptureFixture[str], was: str | None, answer: str | None
) -> None:
    @app.task
    def order(ctx: Context) -> str:
        charge = ctx.step(Step("pay", was=was, once=True), bank_is_down)
        ctx.ask("ship", "Ship it?")
        return charge

    handle = order.spawn()
    sandbox.drain()
    if answer is not None:
        app.engine.answer_question(task_id=handle.task_id, answer=answer)
        sandbox.drain()
    assert "set the result of these steps: 'pay'." in refusal(app, handle, "py")
    assert "must be text" in refusal(app, handle, "pay", 7)
    give(app, handle, "pay", "ch_0")
    give(app, handle, "pay", "ch_1")
    assert app.engine.open_questions() == []
    sandbox.drain()
    page = run_command(capsys, "task", app.engine.db_path, handle.task_id, "--json").json
    assert (page["retries"], {call["step_name"] for call in page["failed_calls"]}) == ([], {"pay"})
    assert "dura answer" in refusal(app, handle, "ship", True)
    app.engine.answer_question(task_id=handle.task_id, answer=True)
    sandbox.drain()
    assert handle.result() == "ch_1"


def test_a_released_step_that_runs_once_is_refused_while_its_worker_may_execute_it(
    app: Dura, sandbox: Sandbox, done: list[str]
) -> None:
    def charge() -> str:
        app.engine.release_task(handle.task_id)
        done.append(refusal(app, handle, "charge"))
        return "ch_1"

    @app.task
    def order(ctx: Context) -> str:
        return ctx.step(Step("charge", once=True), charge)

    handle = order.spawn()
    sandbox.drain()
    assert "may still be running" in done[0]
    assert handle.result() == "ch_1"


def test_branches_of_an_async_task_get_their_results_one_by_one(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def trip(ctx: AsyncContext) -> list[str]:
        return list(
            await asyncio.gather(
                ctx.step("flight", bank_is_down),
                ctx.step(Step("hotel", attempts=1), bank_is_down),
                ctx.step("car", str, "c"),
            )
        )

    handle = trip.spawn()
    sandbox.drain()
    assert state(app, handle) == "failed"
    give(app, handle, "hotel", "h")
    sandbox.drain()
    give(app, handle, "flight", "f")
    sandbox.drain()
    assert handle.result() == ["f", "h", "c"]


def test_a_running_task_is_refused_although_the_step_waits_for_its_next_attempt(
    app: Dura, sandbox: Sandbox, done: list[str]
) -> None:
    def try_to_give() -> None:
        wait_until(
            lambda: app.engine.database.read(lambda c: c.execute("SELECT 1 FROM dura_calls").fetchone())
        )
        with pytest.raises(ActionRefused) as raised:
            give(app, handle, "flight", "f")
        done.append(str(raised.value))

    @app.task
    async def trip(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step("flight", bank_is_down), ctx.step("hotel", try_to_give))

    handle = trip.spawn()
    sandbox.drain()
    assert "the task is running" in done[0]


def test_an_abandoned_call_must_return_first(app: Dura, sandbox: Sandbox) -> None:
    release = threading.Event()

    def hang() -> NoReturn:
        release.wait()
        raise OSError

    @app.task
    async def order(ctx: AsyncContext) -> str:
        return await ctx.step(Step("pay", was="charge", timeout=0.01, attempts=1, returns=str), hang)

    def is_given() -> bool:
        try:
            give(app, handle, "pay", "ch_1")
        except ActionRefused:
            return False
        return True

    handle = order.spawn()
    try:
        sandbox.drain()
        assert "may still be running" in refusal(app, handle, "pay")
    finally:
        release.set()
    wait_until(is_given)
    sandbox.drain()
    assert handle.result() == "ch_1"


def test_a_handler_of_the_engine_takes_a_result_for_the_declared_step_that_is_next(app: Dura) -> None:
    engine = app.engine
    task_id = engine.spawn_task(name="sync", params=None, steps=["load", "push", "mail"]).task_id
    task = engine.claim_task(worker_id="w")
    assert task is not None
    engine.checkpoint(task_id=task_id, step_name="load", fn=int)
    engine.fail_run(run_id=task.run_id, reason={}, retryable=False)
    with pytest.raises(ActionRefused, match="set the result of these steps: 'push'"):
        engine.set_step_result(task_id, "mail", 1)
    engine.set_step_result(task_id, "push", 1)
    assert engine.claim_task(worker_id="w") is not None
    assert engine.checkpoint(task_id=task_id, step_name="push", fn=bank_is_down) == 1


def test_a_result_for_one_failed_branch_does_not_call_the_other_again(app, sandbox, done):
    def book(what: str) -> str:
        done.append(what)
        raise GiveUp("sold out")

    @app.task
    async def trip(ctx: AsyncContext) -> None:
        steps = [ctx.step(what, book, what) for what in ("flight", "hotel")]
        for outcome in await asyncio.gather(*steps, return_exceptions=True):
            if isinstance(outcome, StepFailed):
                raise outcome

    handle = trip.spawn()
    sandbox.drain()
    give(app, handle, "flight", "f")
    sandbox.drain()
    assert (state(app, handle), sorted(done)) == ("failed", ["flight", "hotel"])
