"""Events, answers and items reach a task as its parameters do."""

from __future__ import annotations

from datetime import datetime, time, timedelta
from decimal import Decimal
from itertools import count
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, field_validator

from dura import AsyncContext, Context, InvalidValue, Question, TaskFailed


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None


def test_a_model_in_an_event_or_an_answer_keeps_its_unset_fields(app, sandbox):
    @app.task
    def ordinary(ctx: Context) -> list[dict]:
        given = ctx.wait_for_event("changed", Patch), ctx.ask("edit", "Edit?", Patch)
        return [each.model_dump(exclude_unset=True) for each in given]

    @app.task
    async def concurrent(ctx: AsyncContext) -> list[dict]:
        patch = await ctx.wait_for_event("in a transaction", Patch)
        return [patch.model_dump(exclude_unset=True), await ctx.wait_for_event("changed")]

    first, second = ordinary.spawn(), concurrent.spawn()
    app.emit("changed", Patch(name="Ada"))
    with app.transaction() as tx:
        tx.emit("in a transaction", Patch(email=None))
    sandbox.drain()
    app.answer(first, Patch(email="ada@example.org"))
    assert first.result() == [{"name": "Ada"}, {"email": "ada@example.org"}]
    assert second.result() == [{"email": None}, {"name": "Ada", "email": None}]


def test_typed_payloads_and_parameters_are_read_as_answers_are(app, sandbox, done):
    @app.task(name="job")
    def job(ctx: Context, at: time) -> None:
        done.extend([at, ctx.wait_for_event("paid", Decimal), ctx.wait_for_event("takes", timedelta)])

    app.engine.spawn_task(name="job", params={"at": "14.30"})
    app.engine.emit_event(event_name="paid", payload="12,50")
    app.engine.emit_event(event_name="takes", payload="15m")
    sandbox.drain()
    assert done == [time(14, 30), Decimal("12.50"), timedelta(minutes=15)]


def test_a_time_that_a_program_answers_keeps_its_zone(app, sandbox):
    @app.task
    def job(ctx: Context) -> datetime:
        return ctx.ask("when", "When?", datetime)

    handle, moment = job.spawn(), datetime(2026, 1, 31, 9, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    sandbox.drain()
    app.answer(handle, moment)
    assert repr(handle.result()) == repr(moment)


def contact(beginning: str) -> type[BaseModel]:
    class Contact(BaseModel):
        phone: str

        @field_validator("phone")
        @classmethod
        def is_international(cls, phone: str) -> str:
            if not phone.startswith(beginning):
                raise ValueError(f"begin with {beginning}")
            return phone

    return Contact


@pytest.mark.parametrize("is_async", [False, True])
def test_an_answer_that_a_validator_refuses_is_asked_for_again_with_the_reason(is_async, app, sandbox):
    questions = [Question(name, f"Phone at {name}?", contact("+")) for name in ("home", "work", "sea")]

    @app.task
    def ordinary(ctx: Context) -> list[str]:
        return [each.phone for each in ctx.ask_all(*questions)]

    @app.task
    async def concurrent(ctx: AsyncContext) -> list[str]:
        return [each.phone for each in await ctx.ask_all(*questions)]

    handle = (concurrent if is_async else ordinary).spawn()
    sandbox.drain()
    for name, phone in {"home": "01", "work": "+2", "sea": "03"}.items():
        app.answer(handle, {"phone": phone}, question=name)
    for name, phone in {"home": "+1", "sea": "+3"}.items():
        sandbox.drain()
        [asked] = app.engine.open_questions()
        assert asked.question.startswith(f"Phone at {name}? (The last answer was refused: ")
        assert "phone: Value error, begin with +" in asked.question
        app.answer(handle, {"phone": phone}, question=asked)
    assert handle.result() == ["+1", "+2", "+3"]
    assert app.engine.recent_failures() == []


def test_an_answer_that_the_task_has_acted_on_is_not_asked_for_again(app, sandbox):
    kinds = [contact("0")]

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("call", str, ctx.ask("phone", "Phone?", kinds[-1]).phone)
        ctx.sleep("pause", 60)

    handle = job.spawn()
    sandbox.drain()
    app.answer(handle, {"phone": "01"})
    sandbox.drain()
    kinds.append(contact("+"))
    sandbox.advance(seconds=60)
    assert (handle.status(), app.engine.open_questions()) == ("sleeping", [])
    kinds.pop()
    sandbox.advance(minutes=5)
    assert handle.status() == "completed"


def test_endless_items_are_refused(app, sandbox, monkeypatch):
    monkeypatch.setattr("dura.stored_json.bounds.MOST_ITEMS", 100)
    item = app.task(name="item")(lambda number: number)

    @app.task
    def job(ctx: Context) -> None:
        ctx.map("all", item, count())

    with pytest.raises(TaskFailed, match="more than 100 items"):
        job.spawn().result()
    with pytest.raises(InvalidValue, match="more than 100 items"):
        app.engine.spawn_many({"name": "item", "params": number} for number in count())


def test_a_huge_value_in_place_of_a_name_is_refused_with_a_short_message(app):
    shared: list[object] = []
    for _ in range(100):
        shared = [shared, shared]
    with pytest.raises(InvalidValue, match=r"must be a str, not list: \[\[") as refused:
        app.emit(shared)
    assert len(str(refused.value)) < 200
