"""A row in a list says what its task is doing, and the overview says each thing once."""

import json
import threading
from datetime import timedelta

import pytest

from dura import Context, Dura, GiveUp, RetryStrategy
from dura.base.clock import system_clock
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.format.json_output import document
from dura.monitor.format.table import CellContext
from dura.monitor.lists.store.audit import AUDIT
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES, SLEEPING
from dura.monitor.lists.tasks.tasks import TASKS, tasks_with
from dura.records.monitor.health import count_errors
from support.processes.waiting import wait_until
from support.stores.claims import started
from tui.support.harness import ask, running, says, text

pytestmark = pytest.mark.sqlite

IN_15_MINUTES = RetryStrategy(kind="fixed", base_seconds=900, jitter_factor=0)


@pytest.fixture
def app(path):
    app = Dura(path)
    yield app
    app.engine.close()


def listed(table, path, clock, *, piped=False) -> str:
    with Monitor(path, clock=clock) as reader:
        snapshot = reader.snapshot(table.want(20, ()))
    context = CellContext(snapshot, full_ids=piped)
    return "\n".join(" | ".join(map(plain, table.cells(row, context))) for row in table.records(snapshot))


def fail(engine, message: str, **options) -> None:
    task = started(engine, name="hook", retry=IN_15_MINUTES, **options)
    engine.fail_run(
        run_id=task.run_id, reason={"type": "OSError", "message": message}, claim_token=task.claim_token
    )


def test_a_question_is_named_with_both_units_of_its_time(path, engine, clock) -> None:
    ask(engine, started(engine), "Ship it?", {}, timeout=7140)
    assert "asks Ship it?  1h 59m left" in listed(tasks_with(), path, clock)
    assert "timeout in 1h 59m" in listed(TASKS, path, clock, piped=True)
    with Monitor(path, clock=clock) as reader:
        assert "activity" not in document(reader.snapshot(TASKS.want(1, ())).tasks.tasks[0])


async def test_a_task_of_a_paused_queue_is_not_said_to_start(path, engine, clock) -> None:
    engine.spawn_task(name="remind", params=None, available_after=timedelta(minutes=9))
    engine.pause_queue("default")
    assert "queue paused" in listed(tasks_with(), path, clock)
    async with running(path, clock) as pilot:
        await says(pilot, "queue paused")
        assert "starts" not in text(pilot)


async def test_a_plain_retry_has_its_limit_and_error_and_its_parent_names_it(path, app) -> None:

    @app.task(attempts=2, retry=IN_15_MINUTES)
    def hook(host: str) -> None:
        raise OSError("gone")

    @app.task
    def parent(ctx: Context) -> None:
        hook.spawn("a.example").result()

    with app.workers(1):
        parent.spawn()
        wait_until(lambda: len(listed(SLEEPING, path, system_clock).splitlines()) == 2)
    assert "attempt 2/2; OSError in attempt 1: gone" in listed(SLEEPING, path, system_clock)
    assert "the end of hook a.example" in listed(SLEEPING, path, system_clock)
    async with running(path, system_clock) as pilot:
        await pilot.press("4")
        await says(pilot, "attempt 2 of 2")


def test_an_undo_step_is_no_progress(path, app) -> None:

    @app.task
    def trip(ctx: Context) -> None:
        ctx.step("book", lambda: 1)
        ctx.on_failure("unbook", lambda: None)
        raise GiveUp("no car")

    with app.workers(1):
        task = trip.spawn()
        wait_until(lambda: task.status() == "failed")
    assert "| 1 done |" in listed(TASKS, path, system_clock)


def test_a_running_task_names_its_step(path, app) -> None:
    end = threading.Event()

    @app.task
    def load(ctx: Context, file: str) -> None:
        ctx.step("chunk", end.wait)

    load.options(delay="2d").spawn("later.csv")
    with app.workers(1):
        try:
            load.spawn("users.csv")
            wait_until(lambda: "in chunk" in listed(tasks_with(), path, system_clock))
            assert "load users.csv |  | chunk" in listed(LEASES, path, system_clock)
        finally:
            end.set()


async def test_a_long_error_gets_the_room_and_leaves_its_countdown_whole(path, engine, clock) -> None:
    message = "the endpoint has gone away, and so has the one that should have replaced it"
    fail(engine, message)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "…; next in 15m")
        await pilot.resize_terminal(175, 24)
        await says(pilot, f"{message}; next in 15m")
        assert "QUEUE STEPS NOW" in " ".join(text(pilot).split())
        engine.spawn_task(name="hook", params=None, priority=3)
        await says(pilot, "PRIORITY", " ATTEMPT ")


def test_errors_that_differ_only_in_a_time_are_one() -> None:
    errors = [f"DeadlineExceeded: by 2026-01-31T09:0{n % 3}:{n:02}.000123+00:00" for n in range(24)]
    assert count_errors(errors).commonest == ((errors[0], 24),)


def report(engine, task, step: str) -> None:
    """Write that a step is running, as a pool does."""
    steps = [{"name": step, "since": engine.database.now()}]
    values = (json.dumps({"claim": task.claim_token, "steps": steps}), task.run_id)
    engine.database.write(
        lambda tx: tx.execute("UPDATE runs SET activity = ? WHERE run_id = ?", values).rowcount
    )


def test_no_row_names_a_step_that_has_finished_since_the_last_report(path, engine, clock) -> None:
    task, tables = started(engine), (LEASES, tasks_with())
    report(engine, task, "fetch")
    assert all("fetch" in listed(each, path, clock) for each in tables)
    engine.checkpoint(task_id=task.task_id, step_name="fetch", fn=lambda: 1)
    assert not any("fetch" in listed(each, path, clock).replace("after fetch", "") for each in tables)


@pytest.mark.parametrize(
    ("declared", "most_read", "words"),
    [((), 500, "after chunk 10"), (None, 2, "after chunk 10"), (("chunk 9", "sum", "mail"), 500, "in sum")],
)
def test_a_row_without_a_reported_step_says_where_its_task_is(
    path, engine, clock, monkeypatch, declared, most_read, words
) -> None:
    monkeypatch.setattr("dura.monitor.lists.tasks.progress._MAX_STEPS_PER_TASK", most_read)
    task = started(engine, steps=declared)
    for number in (8, 9, 10):
        engine.checkpoint(task_id=task.task_id, step_name=f"chunk {number}", fn=lambda: 1)
    assert f"| {words} |" in listed(tasks_with(), path, clock)


@pytest.mark.parametrize(("key", "label"), [("3", "PROGRESS"), ("5", "NOW")])
async def test_no_column_moves_when_a_step_begins(path, engine, clock, key, label) -> None:
    task = started(engine, name="load")
    async with running(path, clock) as pilot:
        await pilot.press(key)
        await says(pilot, label, "load")
        header = next(line for line in text(pilot).splitlines() if label in line)
        report(engine, task, "fetch all the prices of the last year")
        await says(pilot, "fetch al")
        assert header in text(pilot).splitlines()


def test_an_extension_in_the_audit_has_the_time_of_day(path, engine, clock) -> None:
    task = started(engine)
    engine.extend_claim(run_id=task.run_id, by_secs=600, actor="ann")
    assert "| until " in listed(AUDIT, path, clock)
    assert "| running → " in listed(AUDIT, path, clock, piped=True)
