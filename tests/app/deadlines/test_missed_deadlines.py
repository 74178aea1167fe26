"""A deadline ends a task that no worker takes, unless the task has steps to undo."""

import threading
from datetime import timedelta
from typing import Any

import pytest

from dura import Context, DeadlineExceeded, Dura, DurableEngine, Handle, Limit, Notice, RetryAfter, TaskFailed
from dura.cli import main
from dura.store.claims import deadlines
from dura.testing import Sandbox
from dura.workers.background import periodic_jobs
from dura.workers.background.periodic_jobs import DeadlineWatch
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.pools import hurry

pytestmark = pytest.mark.core


@pytest.fixture
def shop(engine: DurableEngine) -> Dura:
    app = Dura(engine.database.address)
    app.use(engine)
    return app


def is_late(handle: Handle[Any]) -> bool:
    info = handle.info()
    return info.state == "failed" and info.failure_reason["type"] == "DeadlineExceeded"


def change(app: Dura, sql: str) -> None:
    app.engine.database.write(lambda tx: tx.changes(sql))


@pytest.mark.parametrize("where", ["paused", "full", "unknown"])
def test_a_parent_is_woken_at_the_deadline_of_a_child_that_no_worker_takes(
    sandbox: Sandbox, app: Dura, done: list[object], where: str
) -> None:
    @app.task(queue="gpu", deadline=60)
    def render() -> None: ...

    @app.task
    def parent(ctx: Context) -> None:
        try:
            render.spawn().result()
        except TaskFailed as failure:
            done.append((failure.kind, type(failure.__cause__), sandbox.now - began))

    if where == "paused":
        app.engine.pause_queue("gpu")
    elif where == "full":
        app.engine.limit_queue("gpu", 1)
        render.options(deadline=9000).spawn()
        claim(app.engine, timeout_secs=9000)
    else:
        del app.tasks["render"]
    began = sandbox.now
    parent.spawn()
    sandbox.advance(hours=1)
    [(kind, cause, took)] = done
    assert (kind, cause, took.total_seconds()) == ("DeadlineExceeded", DeadlineExceeded, 60)


def test_it_fails_as_on_a_worker_with_a_notice_and_hooks(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    class Hooks:
        def ended(self, ctx: Any, info: Any, error: Any) -> None:
            ended.append(info.task_id)

    @app.on_failure
    @app.task
    def tell(notice: Notice) -> None:
        done.append((notice.task_id, notice.error))

    @app.task(deadline=60)
    def report() -> None: ...

    ended: list[str] = []
    app.hook(Hooks())
    app.engine.pause_queue("paused")
    served, paused = report.options(delay=90).spawn(), report.options(queue="paused").spawn()
    sandbox.advance(60)
    assert paused.info().failure_reason == served.info().failure_reason
    assert done == [(each.task_id, "DeadlineExceeded") for each in (served, paused)]
    assert (ended.count(served.task_id), ended.count(paused.task_id)) == (1, 1)
    for command in (["status"], ["tasks"], ["task", paused.task_id], ["why", paused.task_id]):
        assert main([command[0], app.engine.db_path, *command[1:]]) == 0
    app.engine.resume_queue("paused")
    app.engine.requeue_task(paused.task_id)
    sandbox.drain()
    assert paused.status() == "completed"


def test_a_sandbox_that_has_run_no_task_yet_spawns_the_notice(sandbox, app, done):
    @app.on_failure
    @app.task
    def tell(notice: Notice) -> None:
        done.append(notice.error)

    @app.task(queue="paused", deadline=60)
    def report() -> None: ...

    app.engine.pause_queue("paused")
    report.spawn()
    sandbox.advance(60)
    assert done == ["DeadlineExceeded"]


def test_its_place_goes_to_the_next_task_and_its_children_go_on(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    @app.task(queue="other")
    def child(ctx: Context) -> None:
        ctx.sleep("long", 100)
        done.append("child")

    @app.task(limit=Limit("one"))
    def job(ctx: Context) -> None:
        child.spawn().result()

    holder, in_line = (job.options(deadline=each).spawn() for each in (60, 30))
    last = job.options(queue="other").spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    sandbox.advance(30)
    assert (is_late(in_line), holder.status()) == (True, "sleeping")
    sandbox.advance(130)
    assert (is_late(holder), last.status()) == (True, "completed")
    assert done == ["child"] * 2


@pytest.mark.parametrize("waits_in", ["event", "sleep", "pause", "backoff"])
@pytest.mark.parametrize("owes", [False, True])
def test_a_task_that_has_begun_needs_a_worker_only_for_undo_steps(
    sandbox: Sandbox,
    app: Dura,
    done: list[object],
    capsys: pytest.CaptureFixture[str],
    waits_in: str,
    owes: bool,
) -> None:
    def refuse() -> None:
        raise RetryAfter(30) if waits_in == "pause" else OSError("down")

    @app.task(deadline=60)
    def order(ctx: Context) -> None:
        ctx.step("charge", int)
        if owes:
            ctx.on_failure("refund", done.append, "refund")
        if waits_in == "event":
            ctx.wait_for_event("go")
        elif waits_in == "sleep":
            ctx.sleep("nap", 30)
        else:
            ctx.step("ask", refuse)
        done.append("shipped")

    handle = order.spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    sandbox.advance(60)
    assert is_late(handle) != owes
    if owes:
        main(["why", app.engine.db_path, handle.task_id])
        said = " ".join(capsys.readouterr().out.split())
        assert (
            "has missed its deadline, must still run its undo steps (if any), "
            "and waits in queue default, paused" in said
        )
    app.emit("go")
    app.engine.resume_queue("default")
    sandbox.advance(60)
    assert is_late(handle)
    assert done == ["refund"] * owes


@pytest.mark.parametrize("owed", ["open_calls = NULL", "last_finished = NULL", "open_calls = '[1'"])
def test_undo_steps_are_kept_if_the_history_does_not_name_them(
    sandbox: Sandbox, app: Dura, done: list[object], owed: str
) -> None:
    @app.task(deadline=60)
    def order(ctx: Context) -> None:
        ctx.step("charge", int)
        ctx.on_failure("refund", done.append, "refund")
        ctx.wait_for_event("never")

    handle = order.spawn()
    sandbox.drain()
    change(app, f"UPDATE dura_calls SET {owed} WHERE step_name = ''")
    app.engine.pause_queue("default")
    sandbox.advance(60)
    assert handle.status() == "pending"
    change(app, "UPDATE dura_calls SET open_calls = NULL")
    app.engine.resume_queue("default")
    sandbox.drain()
    assert (is_late(handle), done) == (True, ["refund"])


def test_an_empty_list_of_undo_steps_is_not_trusted_after_a_lost_worker(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    delays = [10]

    @app.task(deadline=60)
    def order(ctx: Context) -> None:
        ctx.step("price", int)
        if delays:
            raise RetryAfter(delays.pop())
        ctx.on_failure("refund", done.append, "refund")
        ctx.step("charge", done.append, "charge")

    handle = order.spawn()
    sandbox.drain()
    sandbox.now += timedelta(seconds=10)
    claim(app.engine, timeout_secs=5)  # This worker dies, perhaps in the middle of the charge.
    app.engine.pause_queue("default")
    sandbox.advance(60)
    app.engine.resume_queue("default")
    sandbox.drain()
    assert (is_late(handle), done) == (True, ["refund"])


def test_an_empty_list_of_undo_steps_is_trusted_if_a_step_has_finished_since_the_lost_worker(
    sandbox: Sandbox, app: Dura
) -> None:
    @app.task(deadline=60)
    def order(ctx: Context) -> None:
        ctx.sleep("nap", 10)
        ctx.step("price", int)
        ctx.wait_for_event("never")

    handle = order.spawn()
    claim(app.engine, timeout_secs=5)
    sandbox.advance(30)
    app.engine.pause_queue("default")
    sandbox.advance(30)
    assert is_late(handle)


def test_a_pool_whose_workers_are_busy_ends_tasks_of_other_queues_and_of_dead_workers(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch)
    monkeypatch.setattr(periodic_jobs, "_LATE_SECONDS", 0)
    monkeypatch.setattr(deadlines, "BATCH", 2)
    release = threading.Event()

    @shop.task
    def busy() -> None:
        release.wait(60)

    @shop.task(queue="gpu", deadline=5)
    def render() -> None: ...

    late = [render.spawn() for _ in range(5)]
    claim(shop.engine, timeout_secs=3)
    with shop.workers(1, queues=["default"]):
        working = busy.spawn()
        wait_until(lambda: working.status() == "running")
        clock.advance(5)
        wait_until(lambda: all(map(is_late, late)))
        assert working.status() == "running"
        release.set()


def test_a_pool_leaves_a_late_task_to_the_workers_for_one_turn_and_writes_only_to_end_it(
    shop: Dura, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    @shop.task(deadline=5)
    def render() -> None: ...

    running, pending, _ = render.spawn(), render.spawn(), render.options(deadline=50).spawn()
    claim(shop.engine, timeout_secs=60)
    monkeypatch.setattr(periodic_jobs, "_LATE_SECONDS", 0)
    writes, end_missed = [], deadlines.end_missed
    monkeypatch.setattr(
        deadlines, "end_missed", lambda tx, late, **_: writes.append(late) or end_missed(tx, late)
    )
    watch = DeadlineWatch(shop.engine)
    watch.turn()
    clock.advance(5)
    watch.turn()
    assert pending.status() == "pending"
    for _ in range(3):
        watch.turn()
    assert (is_late(pending), running.status(), len(writes)) == (True, "running", 1)
