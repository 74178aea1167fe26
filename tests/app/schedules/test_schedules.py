"""Schedules: when they spawn tasks, and what downtime, deployments and operators do to them."""

import threading
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest

from dura import (
    ActionRefused,
    Context,
    Cron,
    Dura,
    DurableEngine,
    Every,
    GiveUp,
    InvalidValue,
    Limit,
    Monitor,
)
from dura.app.scheduler import Scheduler
from dura.records import Want
from dura.testing import Sandbox
from dura.timing import Missed
from support.processes.scheduling import scheduled
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain, rows, trace

pytestmark = pytest.mark.core

HOUR = timedelta(hours=1)


def program(done: list[object], name: str = "shop", task: str = "note", **schedules: Any) -> Dura:
    """An application whose schedules note their names and due times."""
    app = Dura("app.db", name=name)

    @app.task(name=task)
    def note(ctx: Context, what: str) -> None:
        done.append(f"{what} {ctx.scheduled_for:%H:%M}")

    for schedule, when in schedules.items():
        app.schedule(schedule, when, note, schedule)
    return app


def names(app: Dura) -> list[str]:
    with Monitor(app.engine.db_path) as monitor:
        return [row.name for row in monitor.snapshot(Want(schedules=True)).schedules]


@pytest.mark.parametrize(
    ("expression", "start", "hours", "utc"),
    [
        ("30 2 * * *", "03-28T00:00", 72, "01:30 01:00 00:30"),
        ("30 2 * * *", "10-24T00:00", 72, "00:30 00:30 01:30"),
        ("30 2 * * *", "10-25T01:10", 25, "01:30"),
        ("30 * * * *", "03-29T00:00", 3, "00:30 01:30 02:30"),
        ("30 * * * *", "10-25T00:00", 3, "00:30 01:30 02:30"),
    ],
    ids=[
        "skipped time",
        "repeated time",
        "started in the repeated hour",
        "hourly in spring",
        "hourly in autumn",
    ],
)
def test_summer_time_neither_loses_nor_doubles_a_task(
    sandbox: Sandbox, done: list[object], expression: str, start: str, hours: int, utc: str
) -> None:
    sandbox.now = datetime.fromisoformat(f"2026-{start}+00:00")
    sandbox.add(program(done, a=Cron(expression, tz="Europe/Berlin")))
    sandbox.advance(hours=hours)
    assert done == [f"a {time}" for time in utc.split()]


@pytest.mark.parametrize(
    ("missed", "hours", "tasks"), [("once", 240_000, 1), ("skip", 240_000, 0), ("all", 120, 120)]
)
def test_times_without_a_worker_get_one_task_or_all_or_none(
    sandbox: Sandbox, done: list[object], missed: Missed, hours: int, tasks: int
) -> None:
    sandbox.add(program(done, a=Cron("0 * * * *", missed=missed)))
    sandbox.now += (hours + 0.5) * HOUR
    sandbox.add(program(done, a=Cron("0 * * * *", missed=missed)))
    assert sandbox.drain() == tasks
    assert sandbox.advance(HOUR) == 1
    assert done[-2:] == ["a 09:00"] * bool(tasks) + ["a 10:00"]


def test_failing_cancelling_and_waking_a_task_do_not_end_the_series(sandbox: Sandbox, app: Dura) -> None:
    @app.task
    def broken() -> None:
        raise GiveUp("no")

    app.schedule("a", HOUR, broken.options(delay=60, queue="night"))
    path = app.engine.db_path
    for act in (app.engine.cancel_task, app.engine.wake_task):
        sandbox.advance(HOUR)
        act(rows(path, "SELECT MAX(task_id) FROM tasks")[0][0])
    sandbox.advance(HOUR)
    found = rows(path, "SELECT state FROM tasks WHERE queue = 'night' ORDER BY task_id")
    assert found == [("cancelled",), ("failed",), ("sleeping",)]


def test_a_limit_keeps_the_tasks_of_a_schedule_from_overlapping(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    @app.task(limit=Limit("slow", 1))
    def slow(ctx: Context) -> None:
        ctx.step("begin", done.append, f"{sandbox.now:%H:%M}")
        ctx.sleep("work", 1.5 * HOUR)

    app.schedule("a", HOUR, slow)
    sandbox.add(app)
    sandbox.advance(hours=3)
    assert done == ["10:00", "11:30"]


def test_an_application_removes_only_its_own_schedules(sandbox: Sandbox, done: list[object]) -> None:
    sandbox.add(program(done, a=HOUR, b=HOUR))
    sandbox.add(program(done, "blog", c=HOUR))
    sandbox.add(app := program(done, a=HOUR))
    assert names(app) == ["a", "c"]
    with pytest.raises(InvalidValue, match="'a' belongs to the application 'shop'"):
        sandbox.add(program(done, "blog", "other", a=HOUR))
    assert names(app) == ["a", "c"]


def test_an_old_pool_follows_what_the_newest_one_has_registered(
    sandbox: Sandbox, done: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    sandbox.run_schedules = False
    versions = program(done, a=HOUR, b=HOUR), program(done, a=Cron("15 * * * *", overlap="allow"))
    old, _ = (Scheduler(app.engine, app.name, app.schedules) for app in versions)
    for _hour in range(2):
        sandbox.now += HOUR
        old.spawn_due()
    sandbox.drain()
    assert done == ["a 09:15", "a 10:15"]
    assert caplog.text.count("schedule 'b' is not spawning tasks") == 1


def test_the_last_schedule_spawns_nothing_once_it_has_left_the_code(
    sandbox: Sandbox, done: list[object]
) -> None:
    sandbox.add(program(done, a=HOUR))
    sandbox.add(app := program(done))
    assert sandbox.advance(days=1) == 0
    app.engine.delete_schedule("a")
    assert names(app) == []


def test_a_pause_outlasts_a_renamed_application_and_is_not_made_up_for(
    sandbox: Sandbox, done: list[object]
) -> None:
    sandbox.add(app := program(done, a=Every(HOUR, missed="all")))
    assert app.engine.pause_schedule("a")
    sandbox.add(program(done, "store", a=Every(HOUR, missed="all")))
    sandbox.advance(hours=2.5)
    app.engine.run_schedule("a")
    assert app.engine.resume_schedule("a")
    sandbox.advance(HOUR)
    assert done == ["a 11:30", "a 12:00"]


@pytest.mark.parametrize("value", ["{", "[]", '{"every": 1e999, "recent": [1], "missed": 1, "task": 2}'])
def test_a_damaged_schedule_stops_no_other_and_the_next_pool_repairs_it(
    sandbox: Sandbox, done: list[object], value: str
) -> None:
    sandbox.add(app := program(done, a=HOUR, b=HOUR))
    with plain(app.engine.db_path) as connection:
        connection.execute("PRAGMA ignore_check_constraints = ON")
        connection.execute("UPDATE dura_schedules SET value = ? WHERE name = 'a'", (value,))
    assert (sandbox.advance(HOUR), names(app)) == (1, ["a", "b"])
    with pytest.raises(ActionRefused, match="cannot be read"):
        app.engine.run_schedule("a")
    sandbox.add(program(done, a=HOUR, b=HOUR))
    assert sandbox.advance(HOUR) == 2


def test_workers_register_schedules_and_imports_do_not(path: Address, done: list[object]) -> None:
    app = program(done, a=0.1)
    app.path = str(path)
    assert names(app) == []
    with app.workers(1):
        wait_until(lambda: len(done) > 1)
    assert "dura-scheduler" not in [thread.name for thread in threading.enumerate()]
    app.engine.close()


def test_a_scheduler_only_reads_while_nothing_is_due(engine: DurableEngine, clock: ManualClock) -> None:
    scheduler, statements = scheduled(engine), list[str]()
    trace(engine, statements.append)
    statements.clear()
    assert scheduler.spawn_due() == 3600
    assert [statement.split()[0] for statement in statements if " dura_schedules" in statement] == ["SELECT"]
    assert not any(
        statement in ("BEGIN", "BEGIN IMMEDIATE") or "begin_writing" in statement for statement in statements
    )


def test_other_tasks_have_no_due_time(app: Dura) -> None:
    @app.task
    def due(ctx: Context) -> datetime | None:
        return ctx.scheduled_for

    assert due.spawn().result() is None
    assert due.options(key="schedule:dentist").spawn().result() is None


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda app, task: Cron("61 * * * *"), "not a cron expression: bad minute"),
        (lambda app, task: Cron("0 0 */20 * MON#2"), "never due"),
        (lambda app, task: Cron("* * * * *", tz="Berlin"), "no time zone 'Berlin'"),
        (lambda app, task: Cron("* * * * *", tz="../x"), "no time zone"),
        (lambda app, task: Every(1, missed=task), "missed must be"),
        (lambda app, task: app.schedule("b", 0, task, ""), "interval must be from"),
        (lambda app, task: app.schedule("b", "0 2 * * *", task, ""), "Write Cron"),
        (lambda app, task: app.schedule("a", 1, task, ""), "two schedules"),
        (lambda app, task: app.schedule("b", 1, print), "needs a task"),
        (
            lambda app, task: app.schedule("b", 1, task.options(key="k"), ""),
            "a task key automatically",
        ),
    ],
)
def test_mistakes_are_reported_when_the_module_is_imported(
    mistake: Callable[[Any, Any], object], message: str
) -> None:
    app = program([], a=HOUR)
    with pytest.raises(InvalidValue, match=message):
        mistake(app, app.tasks["note"])


def test_applications_of_one_name_without_a_common_task_keep_their_schedules(
    sandbox: Sandbox, done: list[object]
) -> None:
    sandbox.add(program(done, task="back_up", backup=HOUR))
    sandbox.add(pictures := program(done, task="resize", thumbnails=HOUR))
    assert names(pictures) == ["backup", "thumbnails"]
    with pytest.raises(InvalidValue, match="for another application"):
        sandbox.add(program(done, task="mail", backup=HOUR))


def test_a_schedule_that_has_left_the_code_with_its_task_is_removed(
    sandbox: Sandbox, done: list[object]
) -> None:
    monday = program(done, backup=HOUR)
    monday.schedule("digest", HOUR, monday.task(name="digest")(lambda: None))
    sandbox.add(monday)
    sandbox.add(tuesday := program(done, backup=HOUR))
    assert names(tuesday) == ["backup"]
