"""The metadata of a task, which its children inherit, and what `info` tells about it."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, TaskNotFound, Transaction, current_context
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of


class Refused(Exception):  # noqa: N818
    pass


def on_spawn(app: Dura, change: Any) -> None:
    @contextmanager
    def spawning(spawn: Any) -> Iterator[None]:
        change(spawn.meta)
        yield

    app.hook(SimpleNamespace(spawning=spawning))


def test_tasks_without_a_context_parameter_have_a_context_too(app: Dura) -> None:
    def facts() -> list[Any]:
        ctx = current_context()
        return [ctx.name, ctx.queue, dict(ctx.meta)]

    async def async_facts() -> list[Any]:
        return facts()

    for function in (facts, async_facts):
        task = app.task(function)
        assert task.spawn().result() == [function.__name__, "default", {}]
        assert task.options(queue="mail", meta={"a": "é"}).spawn().result() == [
            function.__name__,
            "mail",
            {"a": "é"},
        ]
    assert current_context() is None


@both_kinds
def test_children_of_every_kind_inherit_it_and_may_add_to_it(
    app: Dura, done: list[object], kind: str
) -> None:
    @app.task
    def child(how: str) -> None:
        done.append((how, dict(current_context().meta)))

    @app.task
    def plain() -> None:
        child.spawn("grandchild")

    def book(tx: Transaction) -> None:
        tx.spawn(child, "transaction")

    def in_block() -> None:
        with app.transaction() as tx:
            tx.spawn(child, "block")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.spawn(child, "spawn")
        await ctx.spawn(child.options(key="k"), "key")
        await ctx.spawn(plain)
        await ctx.step("step", lambda: child.spawn("step") and None)
        await ctx.step("block", in_block)
        await ctx.transaction("book", book)
        await ctx.map("map", child, ["map"])
        await ctx.map("own", child.options(meta={"user": "bob", "more": "1"}), ["own"])

    given = {"tenant": "acme", "user": "ann"}
    job.options(meta=given).spawn().result()
    ways = ("spawn", "key", "grandchild", "step", "block", "transaction", "map")
    assert dict(done) == dict.fromkeys(ways, given) | {"own": {"tenant": "acme", "user": "bob", "more": "1"}}


def test_options_add_to_it_and_keep_a_copy(app: Dura) -> None:
    given = {"a": "1", "b": "1"}
    task = app.task(name="job")(lambda: None).options(meta=given).options(meta={"b": "2"}).options(priority=1)
    given["a"] = "changed"
    assert task.spawn().info().meta == {"a": "1", "b": "2"}


def test_hook_sees_what_is_inherited_and_can_remove_it(app: Dura) -> None:
    child = app.task(name="child")(lambda: dict(current_context().meta))

    @app.task
    def job(ctx: Context) -> Any:
        return child.spawn().result()

    handle = job.options(meta={"a": "1", "b": "2"}).spawn()
    on_spawn(app, lambda meta: meta.pop("a"))
    assert handle.result() == {"b": "2"}


@both_kinds
def test_replay_finds_its_children_although_their_metadata_would_differ(
    app: Dura, sandbox: Sandbox, done: list[object], kind: str
) -> None:
    child = app.task(name="child")(lambda item: done.append(item))

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        stamped = child.options(meta={"at": str(sandbox.now)})
        await ctx.spawn(stamped, 0)
        await ctx.map("all", stamped, [1])
        await ctx.sleep("nap", 1)

    handle = job.spawn()
    sandbox.advance(1)
    assert (handle.status(), done) == ("completed", [0, 1])


def test_it_lasts_through_restarts_and_requeues_and_comes_with_schedules(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def job(ctx: Context, again: bool) -> None:
        done.append(dict(ctx.meta))
        if again:
            ctx.restart(False)
        ctx.on_failure("undo", str)
        raise GiveUp("no")

    tagged = job.options(meta={"a": "1"})
    app.schedule("hourly", "1h", tagged, False)
    handle = tagged.spawn(True)
    sandbox.drain()
    assert app.engine.requeue_task(handle.task_id).task_id != handle.task_id
    sandbox.advance(hours=1)
    assert done == [{"a": "1"}] * 7


WRONG = [
    {"a": 1}, {1: "a"}, {"": "a"}, {"dura.mine": "a"}, {"a": "hunter2" * 300}, {"a": "\ud800"},
    {f"k{each}": "v" for each in range(33)},
]  # fmt: skip


@pytest.mark.parametrize("wrong", WRONG, ids=range(len(WRONG)))
def test_wrong_metadata_is_refused_also_from_a_hook(app: Dura, sandbox: Sandbox, wrong: Any) -> None:
    job = app.task(name="job")(lambda: None)
    with pytest.raises(InvalidValue, match="meta") as refusal:
        job.options(meta=wrong)
    assert "hunter2" not in str(refusal.value)
    on_spawn(app, lambda meta: meta.update(wrong))
    with pytest.raises(InvalidValue, match="meta"):
        job.spawn()
    assert sandbox.drain() == 0


def test_the_most_that_is_allowed_is_inherited_whole(app: Dura) -> None:
    most = {f"k{each}": "é" * 2000 for each in range(32)}
    child = app.task(name="child")(lambda: dict(current_context().meta))

    @app.task
    def job(ctx: Context) -> Any:
        return child.spawn().result()

    assert job.options(meta=most).spawn().result() == most


def test_info_has_the_parameters_times_and_attempts(app: Dura, sandbox: Sandbox) -> None:
    @app.task(queue="mail", priority=3)
    def job(ctx: Context, text: str) -> int:
        if ctx.attempt == 1:
            raise Refused("not yet")
        return len(text)

    began, text = sandbox.now, "x" * 300_000
    handle = job.options(delay=5).spawn(text)
    info = handle.info()
    assert (info.name, info.queue, info.priority, info.params) == ("job", "mail", 3, {"text": text})
    assert (info.enqueued_at, info.started_at, info.available_at) == (
        began,
        None,
        began + timedelta(seconds=5),
    )
    sandbox.advance(hours=1)
    info = app.info(handle.task_id)
    assert (info.state, info.result, info.ended_at) == ("completed", 300_000, info.runs[1].ended_at)
    assert [(run.state, run.worker_id, run.error_class) for run in info.runs] == [
        ("failed", "test", f"{__name__}.Refused"),
        ("completed", "test", None),
    ]
    with pytest.raises(TaskNotFound):
        app.info("0" * 32)
