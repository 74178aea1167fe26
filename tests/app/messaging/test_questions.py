"""Questions are asked once, answered once, and asked again if their details have changed."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum

import pytest

from dura import (
    ActionRefused,
    AlreadyAnswered,
    AsyncContext,
    Context,
    Dura,
    EventTimeout,
    InvalidValue,
    TaskFailed,
)
from dura.testing import Sandbox

pytestmark = [pytest.mark.core, pytest.mark.server]


class Size(Enum):
    SMALL = "small"
    LARGE = "large"


@dataclass
class Approval:
    amount: int
    note: str = ""


@pytest.mark.parametrize(
    ("kind", "wrong", "answer", "value"),
    [
        (bool, "maybe", True, True),
        (Size, "huge", "small", Size.SMALL),
        (Approval, {"amount": "much"}, {"amount": 5}, Approval(5)),
        (int, "x", 3, 3),
    ],
)
def test_an_answer_must_fit_the_question_and_arrives_with_its_type(
    kind: type, wrong: object, answer: object, value: object, app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context) -> None:
        done.append(ctx.ask("which", "Which one?", kind))

    handle = job.spawn()
    sandbox.drain()
    with pytest.raises(InvalidValue):
        app.answer(handle, wrong)
    app.answer(handle, answer, by="ann")
    sandbox.drain()
    assert done == [value]
    with pytest.raises(AlreadyAnswered, match="ann has already answered question 'which'") as error:
        app.answer(handle, answer, by="bob")
    assert error.value.by == "ann"


def test_a_question_whose_details_have_changed_is_asked_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    amount = [10]

    @app.task
    def refund(ctx: Context) -> bool:
        done.append(amount[0])
        return ctx.ask("pay", "Pay it back?", details={"amount": amount[0]})

    handle = refund.spawn()
    sandbox.drain()
    [seen] = app.engine.open_questions(handle.task_id)
    amount[0] = 1000
    app.answer(handle, True, by="ann")
    sandbox.drain()
    [asked] = app.engine.open_questions(handle.task_id)
    assert (seen.details, asked.details) == ({"amount": 10}, {"amount": 1000})
    with pytest.raises(ActionRefused, match="its details have changed"):
        app.engine.answer_question(task_id=handle.task_id, answer=True, seen_event=seen.event_name)
    app.answer(handle, False)
    assert handle.result() is False


def test_a_question_that_nobody_answers_has_its_default_or_raises(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def patient(ctx: Context) -> str:
        return ctx.ask("a", "A?", str, timeout=timedelta(hours=1), default="nobody")

    @app.task(attempts=1)
    def strict(ctx: Context) -> str:
        try:
            return ctx.ask("a", "A?", str, timeout=timedelta(hours=1))
        except EventTimeout:
            return "late"

    first, second = patient.spawn(), strict.spawn()
    sandbox.advance(hours=2)
    assert (first.result(), second.result()) == ("nobody", "late")
    with pytest.raises(ActionRefused, match="has no question"):
        app.answer(first, "ann")


def test_several_questions_need_the_name_of_one(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> tuple[bool, bool]:
        return await asyncio.gather(ctx.ask("legal", "Legal?"), ctx.ask("finance", "Finance?"))

    handle = job.spawn()
    sandbox.drain()
    assert {each.step for each in app.engine.open_questions(handle.task_id)} == {"legal", "finance"}
    with pytest.raises(InvalidValue, match="Choose one with --step"):
        app.answer(handle, True)
    app.answer(handle, True, question="finance")
    with pytest.raises(InvalidValue, match="Choose one with --step"):
        app.answer(handle, False)  # The answered question does not hide the open one.
    sandbox.drain()
    app.answer(handle, False, question="legal")
    assert handle.result() == (False, True)


def test_an_answer_cannot_be_emitted_as_an_event(app: Dura, sandbox: Sandbox) -> None:
    @app.task(attempts=1)
    def job(ctx: Context) -> bool:
        return ctx.ask("a", "A?")

    handle = job.spawn()
    sandbox.drain()
    [asked] = app.engine.open_questions(handle.task_id)
    with pytest.raises(InvalidValue, match="reserved"):
        app.emit(asked.event_name, {"answer": "whatever"})
    assert handle.status() == "sleeping"
    handle.cancel()
    with pytest.raises(TaskFailed, match="was cancelled"):
        handle.result()


def test_open_questions_of_all_tasks_come_with_the_oldest_first(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context, number: int) -> bool:
        return ctx.ask("ship", f"Ship {number}?")

    handles = [job.spawn(number) for number in range(3)]
    sandbox.drain()
    app.answer(handles[1], True)
    asked = app.engine.open_questions()
    assert [(each.task_id, each.question) for each in asked] == [
        (handles[0].task_id, "Ship 0?"),
        (handles[2].task_id, "Ship 2?"),
    ]


def test_an_answer_can_name_the_question_that_was_seen(app: Dura, sandbox: Sandbox) -> None:
    price = [100]

    @app.task
    def order(ctx: Context) -> bool:
        return ctx.ask("pay", f"Pay {price[0]}?")

    handle = order.spawn()
    sandbox.drain()
    [seen] = app.engine.open_questions(handle.task_id)
    price[0] = 9999
    app.answer(handle, True, question=seen, by="ada")
    sandbox.drain()
    with pytest.raises(ActionRefused, match="its details have changed"):
        app.answer(handle, True, question=seen, by="bob")
