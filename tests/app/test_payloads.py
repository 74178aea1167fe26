"""Events, answers and items reach a task as its parameters do."""

from __future__ import annotations

from itertools import count

import pytest
from pydantic import BaseModel

from dura import AsyncContext, Context, InvalidValue, TaskFailed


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


def test_endless_items_are_refused(app, sandbox, monkeypatch):
    monkeypatch.setattr("dura.bounds.MOST_ITEMS", 100)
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
