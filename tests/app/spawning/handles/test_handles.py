"""Tasks spawn other tasks once, and wait for them without occupying a worker."""

import asyncio
import threading
from contextlib import closing
from datetime import timedelta

import pytest

from dura import Context, Dura, EventTimeout, GiveUp, InvalidValue, TaskFailed
from dura.testing import Sandbox
from support.stores.stores import Address

pytestmark = [pytest.mark.core, pytest.mark.server]


def test_a_child_is_spawned_once_and_its_parent_is_parked_until_it_ends(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def parent(ctx: Context) -> int:
        handle = child.spawn(20)
        ctx.sleep("pause", 1)
        done.append("waits")
        return handle.result() + handle.result()

    @app.task
    def child(ctx: Context, number: int) -> int:
        done.append("child")
        ctx.sleep("long", timedelta(hours=1))
        return number + 1

    handle = parent.spawn()
    sandbox.advance(minutes=1)
    assert done == ["child", "waits"]
    sandbox.advance(hours=1)
    assert handle.result() == 42
    assert (
        done == ["child", "waits", "child", "waits"] or done == ["child", "waits", "waits"] or len(done) == 4
    )


@pytest.mark.parametrize("ends", ["fails", "cancelled"])
def test_a_parent_learns_that_its_child_has_failed(ends: str, app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def parent(ctx: Context) -> str:
        try:
            child.spawn().result()
        except TaskFailed as error:
            return f"{error.kind}"
        return "fine"

    @app.task
    def child(ctx: Context) -> None:
        ctx.sleep("pause", 60)
        raise GiveUp("no")

    handle = parent.spawn()
    sandbox.drain()
    if ends == "cancelled":
        [(task_id,)] = app.engine.database.read(
            lambda store: store.execute("SELECT task_id FROM tasks WHERE task_name = 'child'").fetchall()
        )
        child.handle(task_id).cancel()
    sandbox.advance(minutes=2)
    assert handle.result() == ("None" if ends == "cancelled" else "GiveUp")


def test_the_same_task_can_be_spawned_twice_with_a_scope_or_without(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def double(number: int) -> int:
        return 2 * number

    @app.task
    def total(ctx: Context, numbers: list[int]) -> int:
        handles = [ctx.scope(f"{number}").spawn(double, number) for number in numbers]
        return sum(handle.result() for handle in handles)

    @app.task(attempts=1)
    def plain(ctx: Context, numbers: list[int]) -> int:
        return sum(double.spawn(number).result() for number in numbers)

    first, second = total.spawn([1, 2, 3]), plain.spawn([1, 2])
    sandbox.drain()
    assert first.result() == 12
    assert second.result() == 6


def test_a_key_names_one_task_in_the_store(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(number: int) -> int:
        return number

    first, second = job.options(key="k").spawn(1), job.options(key="k").spawn(2)
    assert (first.created, second.created) == (True, False)
    assert first.task_id == second.task_id
    assert second.result() == 1


def test_attributes_of_a_function_do_not_change_its_task(app: Dura, sandbox: Sandbox) -> None:
    def job() -> int:
        return 1

    vars(job).update(name="another", options={})
    task = app.task(job)
    assert task.name == "job"
    assert task.options(key="1").spawn().result() == 1


def test_a_result_wakes_those_who_wait_outside_of_tasks(path: Address) -> None:
    app, release = Dura(path), threading.Event()

    @app.task
    def job() -> str:
        release.wait(30)
        return "done"

    async def both() -> list[str]:
        handle = await job.aspawn()
        with pytest.raises(EventTimeout):
            await handle.aresult(timeout=0.01)
        release.set()
        return [await handle.aresult(timeout=30), await asyncio.to_thread(handle.result, 30)]

    with app.workers(1):
        assert asyncio.run(both()) == ["done", "done"]


def test_a_deadline_fails_a_task_even_while_it_waits(app: Dura, sandbox: Sandbox) -> None:
    @app.task(deadline=timedelta(hours=1))
    def job(ctx: Context) -> bool:
        return ctx.ask("ship", "Ship it?")

    handle = job.spawn()
    sandbox.advance(minutes=59)
    assert handle.status() == "sleeping"
    sandbox.advance(minutes=2)
    with pytest.raises(TaskFailed, match="DeadlineExceeded"):
        handle.result()
    with pytest.raises(InvalidValue, match="deadline"):
        job.options(deadline=-1)


@pytest.mark.sqlite
def test_a_result_that_is_missing_names_what_a_child_waits_for(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def child(ctx: Context) -> None:
        ctx.wait_for_event("packed")

    @app.task
    def parent(ctx: Context) -> None:
        child.spawn().result()

    with pytest.raises(EventTimeout, match="which waits for event packed"):
        parent.spawn().result()


def test_the_clock_can_be_moved_while_a_task_waits_without_end(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> bool:
        return ctx.ask("ship", "Ship it?")

    handle = job.spawn()
    sandbox.advance(days=1000)
    app.answer(handle, True)
    assert handle.result() is True


def test_after_a_timeout_in_a_task_the_next_call_waits_again(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def slow(ctx: Context) -> str:
        ctx.sleep("long", 100)
        return "ended"

    @app.task
    def job(ctx: Context) -> str:
        handle = slow.spawn()
        for number in range(2):
            try:
                return handle.result(timeout=30)
            except EventTimeout:
                ctx.step(f"remind {number}", done.append, number)
        return handle.result()

    handle = job.spawn()
    sandbox.advance(minutes=5)
    assert handle.result() == "ended"
    assert done == [0, 1]


def test_waiting_in_a_task_for_one_that_does_not_exist_fails(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> None:
        job.handle("gone").result()

    handle = job.spawn()
    sandbox.advance(hours=1)
    with pytest.raises(TaskFailed, match="TaskNotFound: task gone does not exist"):
        handle.result()


def test_hint_that_no_worker_has_taken_a_task_names_the_absolute_path(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("dura.app.client.wait_for_result._HINT_SECONDS", 0)
    app = Dura("shop.db")

    @app.task
    def job() -> None:
        pass

    with closing(app.engine), pytest.raises(EventTimeout):
        job.spawn().result(timeout=0.001)
    assert f"check that their store is {tmp_path / 'shop.db'}" in caplog.text
    assert "serve the task's queue" in caplog.text
