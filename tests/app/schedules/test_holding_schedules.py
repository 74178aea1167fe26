"""Schedules that hold a due time while an earlier task is at work, which is the default."""

import asyncio
import re
import threading
from datetime import timedelta

import pytest

from app.schedules.schedule_rows import problems, row
from dura import AsyncContext, Context, Dura, Every, Limit, Rate, RetryAfter, Step
from dura.app.scheduler import Scheduler
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.lists.store.schedules import facts
from dura.monitor.task.explain import task_sentence
from dura.monitor.task.header import summary
from dura.records import Want
from support.processes.waiting import wait_until


@pytest.fixture(params=["schedule", "add_schedule"])
def schedule(request, app):
    return getattr(app, request.param)


@pytest.fixture
def export(sandbox, app, done):
    @app.task(queue="exports")
    def export(ctx: Context) -> None:
        ctx.step("write", done.append, ctx.scheduled_for.hour)

    sandbox.add(app)
    app.engine.pause_queue("exports")
    return export


def left_out(caplog) -> list[str]:
    return re.findall(r"schedule 'export' has skipped (.+?) missed time", caplog.text)


@pytest.mark.parametrize(
    ("options", "hours"),
    [
        ({}, [10, 13, 14]),
        ({"missed": "all"}, [10, 11, 12, 13, 14]),
        ({"missed": "once"}, [10, 13, 14]),
        ({"missed": "skip"}, [10, 14]),
    ],
    ids=str,
)
def test_a_task_with_a_context_gets_the_latest_held_time_unless_missed_decides(
    sandbox, app, schedule, export, done, options, hours, caplog
):
    schedule("export", Every("1h", **options), export)
    sandbox.advance(hours=4, minutes=30)
    assert (len(app.find(name="export")), left_out(caplog)) == (1, [])
    app.engine.resume_queue("exports")
    sandbox.advance(hours=1)
    assert done == hours
    assert left_out(caplog) == ([str(5 - len(hours))] if len(hours) < 5 else [])
    assert row(app).held_since is None


@pytest.mark.parametrize(("hours", "logged"), [(1, []), (2, ["1"]), (49, ["48"]), (9000, ["at least 1,000"])])
def test_the_log_counts_the_times_that_downtime_has_left_out(engine, path, clock, caplog, hours, logged):
    app = Dura(path)
    app.use(engine)
    app.schedule("export", Every("1h"), app.task(name="export")(lambda: None))
    scheduler = Scheduler(app.engine, app.name, app.schedules, app.tasks)
    clock.advance(hours * 3600)
    scheduler.turn()
    scheduler.turn()
    assert (len(app.find(name="export")), left_out(caplog)) == (1, logged)


def test_a_task_without_a_context_gets_the_latest_held_time(sandbox, app, schedule, done):
    sweep = app.task(name="sweep", queue="exports")(lambda: done.append(sandbox.now.hour))
    sandbox.add(app)
    app.engine.pause_queue("exports")
    schedule("sweep", Every("1h"), sweep)
    sandbox.advance(hours=4, minutes=30)
    app.engine.resume_queue("exports")
    sandbox.drain()
    assert done == [13, 13]


def test_a_held_time_is_shown_and_becomes_a_warning_whose_advice_works(sandbox, app, schedule, export, done):
    schedule("export", Every("1h"), export)
    sandbox.advance(hours=2, minutes=59)
    found = row(app)
    assert facts(found)[-2:] == [
        "has been held back since 2026-01-01 11:00:00 UTC",
        f"because task {found.recent[0].task_id} is still ready",
    ]
    assert (found.next_at.hour, problems(app)) == (12, [])
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        holder = monitor.snapshot(Want(task_id=found.recent[0].task_id)).task
    assert "schedule export is held back" in plain(task_sentence(holder, sandbox.now))
    assert "holds up schedule export" in plain(summary(holder, sandbox.now)[2])
    sandbox.advance(minutes=1)
    assert [kind for kind, _ in problems(app)] == ["schedule_stuck"]
    app.engine.pause_schedule("export")
    app.engine.resume_schedule("export")
    app.engine.resume_queue("exports")
    sandbox.drain()
    assert (done, problems(app)) == ([10], [])


@pytest.mark.parametrize("overlap", ["wait", "allow"])
def test_held_times_survive_a_deploy(sandbox, app, export, done, overlap):
    app.add_schedule("export", Every("1m", missed="all"), export)
    sandbox.advance(minutes=130)
    app.add_schedule("export", Every("1m", missed="all", overlap=overlap), export)
    app.engine.resume_queue("exports")
    sandbox.drain()
    assert len(done) == 130


def test_a_held_time_costs_no_write_until_it_is_released(sandbox, app, schedule, export, monkeypatch):
    schedule("export", Every("1h"), export)
    sandbox.advance(hours=2, minutes=30)
    scheduler = Scheduler(app.engine, app.name, app.schedules, app.tasks)
    scheduler.turn()
    with monkeypatch.context() as patched:
        patched.setattr(type(app.engine.database), "write", lambda *_, **__: pytest.fail("it has written"))
        assert scheduler.turn() is not None


def busy() -> None:
    raise RetryAfter("1h")


def broken() -> None:
    raise ConnectionError("421")


def use_up_rate(ctx: Context) -> None:
    for name in "ab":
        ctx.step(Step(name, rate=Rate("api", 1, per="1h")), int)


WORK = {
    "pause": (True, lambda ctx: ctx.step("send", busy)),
    "retry": (True, lambda ctx: ctx.step(Step("send", attempts=50), broken)),
    "rate": (True, use_up_rate),
    "sleep": (False, lambda ctx: ctx.sleep("rest", "1d")),
    "event": (False, lambda ctx: ctx.wait_for_event("paid")),
    "message": (False, lambda ctx: ctx.receive("next")),
    "question": (False, lambda ctx: ctx.ask("pay", "Pay out?")),
    "poll": (False, lambda ctx: ctx.poll("ready", lambda: None, every="1h")),
}


@pytest.mark.parametrize("where", ["task", "child", "group"])
@pytest.mark.parametrize("work", WORK)
def test_only_a_task_at_work_holds_a_due_time(sandbox, app, work, where):
    holds, call = WORK[work]

    @app.task
    def child(ctx: Context, number: int = 0) -> None:
        call(ctx)

    @app.task
    def job(ctx: Context) -> None:
        if where == "task":
            call(ctx)
        elif where == "child":
            child.spawn().result()
        else:
            ctx.map("all", child, [1, 2])

    sandbox.add(app)
    app.schedule("job", Every("1m"), job)
    sandbox.advance(minutes=5)
    assert len(app.find(name="job")) == (1 if holds else 5)


def test_an_async_task_holds_while_one_step_pauses_beside_a_wait(sandbox, app):
    @app.task
    async def job(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.wait_for_event("paid"), ctx.step("send", busy))

    sandbox.add(app)
    app.schedule("job", Every("1m"), job)
    sandbox.advance(minutes=5)
    assert len(app.find(name="job")) == 1


def test_a_task_that_waits_for_its_limit_holds_and_a_child_that_is_not_awaited_does_not(sandbox, app):
    @app.task(queue="nobody")
    def child() -> None: ...

    @app.task(limit=Limit("lock", 1))
    def job(ctx: Context) -> None:
        child.spawn()
        ctx.sleep("rest", "1d")

    sandbox.add(app)
    app.engine.pause_queue("nobody")
    app.schedule("job", Every("1m"), job)
    sandbox.advance(minutes=5)
    assert len(app.find(name="job")) == 2


def test_an_old_task_that_has_woken_holds_however_many_have_ended_since(sandbox, app, done):
    @app.task
    def job(ctx: Context) -> None:
        if ctx.scheduled_for.minute == 1:
            ctx.sleep("rest", timedelta(minutes=19, seconds=30))
            ctx.step("send", busy)

    sandbox.add(app)
    app.schedule("job", Every("1m"), job)
    sandbox.advance(minutes=30)
    assert len(app.find(name="job")) == 20


def test_two_pools_never_run_a_slow_job_beside_itself(path):
    apps, running, overlaps, ended = [Dura(path, name="shop") for _ in range(2)], threading.Lock(), [], []

    def remind() -> None:
        if not running.acquire(blocking=False):
            overlaps.append(True)
            return
        try:
            wait_until(lambda: len(ended) > 2 or row(apps[0]).held_since)
            ended.append(True)
        finally:
            running.release()

    for app in apps:
        app.schedule("reminders", Every(0.1), app.task(name="remind")(remind))
    with apps[0].workers(2), apps[1].workers(2):
        wait_until(lambda: len(ended) > 2)
    for app in apps:
        app.engine.close()
    assert not overlaps
