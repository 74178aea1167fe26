"""The details of a task begin with its error, and show progress and logs while it runs."""

import json

import pytest

from dura import ClaimedTask, DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura.store.claims.fencing import MAX_LOG_CHARS, record_progress
from dura_tui.views.task_page import DetailView
from dura_tui.widgets.live_table import LiveTable
from monitor.lists.monitored import finish_step
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import (
    fail_in_step,
    go_to,
    in_dialog,
    open_task,
    running,
    says,
    table,
    text,
    until,
    view,
)

pytestmark = pytest.mark.sqlite

TRACEBACK = 'Traceback (most recent call last):\n  File "/srv/shop/imports.py", line 41, in parse\n    int(row["price"])\n'


def note(engine: DurableEngine, task: ClaimedTask, log: str = "", done: int | None = None) -> None:
    """Write what a run says, as a pool does."""
    progress = {"done": done, "total": 3000, "note": "reading prices", "at": engine.database.now()}
    said = None if done is None else json.dumps(progress)
    engine.database.write(lambda tx: record_progress(tx, task.run_id, said, log))


def begin(engine: DurableEngine, name: str = "load", steps: tuple[str, ...] = ()) -> ClaimedTask:
    engine.spawn_task(name=name, params={}, max_attempts=1, steps=steps)
    return claim(engine, timeout_secs=3600)


def fail(engine: DurableEngine, kind: str, name: str = "load", done: tuple[str, ...] = ()) -> str:
    task = begin(engine, name, ("fetch", "parse"))
    for step in done:
        finish_step(engine, task, step)
    reason = {"type": kind, "message": "no price", "traceback": f"{TRACEBACK}{kind}: no price"}
    engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)
    return task.task_id


async def test_a_failed_task_opens_on_its_error_and_the_line_that_raised_it(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = fail(engine, "KeyError", done=("fetch",))
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("enter")
        await says(pilot, "✗ failed   KeyError: no price", "imports.py:41 in parse", 'int(row["price"])')
        await says(pilot, "before step parse finished", "enter read")
        await pilot.press("enter")
        await says(pilot, "why attempt 1 failed", "Traceback (most recent call last)")


async def test_a_group_of_failures_opens_on_exactly_its_tasks(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(3):
        fail(engine, "KeyError", done=("fetch",))
    for kind in ("ValueError", "MyKeyError", "KeyErrors", "ValueError"):
        fail(engine, kind)
    for _ in range(2):
        engine.fail_run(run_id=begin(engine, "plain").run_id, reason={"message": "KeyError: no"})
    async with running(path, clock) as pilot:
        for layout in ((), ("t",)):
            await pilot.press("6", *layout)
            await until(pilot, lambda: table(pilot).row_count > 2)
            groups = {key: row.record.tasks for key, row in table(pilot).rows.items() if row.record.tasks > 1}
            assert len(groups) >= 3 - len(layout)
            for key, tasks in groups.items():
                await go_to(pilot, "6", key)
                await pilot.press("enter")
                if key != "no type":
                    await says(pilot, f"1 to {tasks}   filter state:failed")


async def test_a_step_that_failed_is_repeated_and_not_kept(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = fail_in_step(engine, path, finished="fetch", failed="parse")
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await until(pilot, lambda: "keeping the finished step 'fetch', and retry 'parse'" in in_dialog(pilot))


async def test_progress_has_numbers_a_rate_and_the_time_that_is_left(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = begin(engine)
    clock.advance(10)
    note(engine, task, done=1000)
    async with running(path, clock, size=(120, 24)) as pilot:
        await pilot.press("3")
        await says(pilot, "STEP", "load", "33%")
        await go_to(pilot, "5", task.task_id)
        await says(pilot, "33%")
        await pilot.press("enter")
        await says(pilot, "1,000 of 3,000  33%   100/s   20s left   reading prices")
        clock.advance(10)
        note(engine, task, done=1500)
        await says(pilot, "1,500 of 3,000  50%   50/s   30s left")
        clock.advance(60)
        await says(pilot, "1,500 of 3,000  50%   reported 1m")


async def test_a_log_follows_until_somebody_scrolls_up(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = begin(engine)
    note(engine, task, "".join(f"line {number}\n" for number in range(60)))
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task.task_id)
        await pilot.press("enter")
        await says(pilot, "line 59", "l log")
        note(engine, task, "line 60\n")
        await says(pilot, "line 60")
        await pilot.press("l")
        await says(pilot, "Log of load", "line 45", "line 60", "● following")
        await pilot.press("k", "k")
        await says(pilot, "scrolled up")
        note(engine, task, "line 61\n")
        log = view(pilot).query_one("#log")
        await until(pilot, lambda: log.max_scroll_y - log.scroll_y == 3)
        assert "line 61" not in text(pilot)
        await pilot.press("G")
        await says(pilot, "line 61")
        note(engine, task, "line 62\n")
        await says(pilot, "line 62")


async def test_a_log_goes_on_where_the_store_has_cut_its_beginning(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = begin(engine)
    note(engine, task, "".join(f"row {number:05} was read\n" for number in range(900)))
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task.task_id)
        await pilot.press("enter")
        await says(pilot, "row 00899")
        note(engine, task, "".join(f"row {number:05} was read\n" for number in range(900, 1100)))
        await says(pilot, "row 01099")
        detail = view(pilot)
        assert isinstance(detail, DetailView)
        lines = [line for line in detail.log_view.text.splitlines() if line.startswith("row")]
        first = int(lines[0][4:9])
        assert lines == [f"row {number:05} was read" for number in range(first, 1100)]
        assert first < 100


async def test_a_log_is_opened_from_a_list_and_searched(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = begin(engine)
    lines = (
        f"10:00:00 INFO {'SMTP [b]down' if number in (3, 50) else 'row'} {number}\n" for number in range(99)
    )
    note(engine, task, "".join(lines))
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task.task_id)
        await pilot.press("l")
        await says(pilot, "Log of load", "10:00:00  INFO   row 98")
        await pilot.press("slash", *"smtp", "enter")
        await says(pilot, "match 1 of 2", "SMTP [b]down 3")
        await pilot.press("n")
        await says(pilot, "match 2 of 2", "SMTP [b]down 50")
        await pilot.press("b", "G")
        await says(pilot, "match 1 of 2", "row 98", "● following")
        await pilot.press("escape")
        await says(pilot, "TOOK")
        assert isinstance(pilot.app.focused, LiveTable)


async def test_tab_goes_through_the_panes_and_enter_gives_one_the_whole_height(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = engine.spawn_task(name="load", params={"file": "prices.csv", "password": "hunter2"}).task_id
    async with running(path, clock) as pilot:
        await open_task(pilot, task_id)
        await pilot.press("tab")
        await says(pilot, "Nothing was logged.")
        await pilot.press("tab")
        await says(pilot, '"file": "prices.csv"', task_id)
        assert "hunter2" not in text(pilot)
        await pilot.press("enter")
        await says(pilot, "Parameters of load")
        assert "TOOK" not in text(pilot)
        await pilot.press("escape", "tab", "tab", "tab")
        await until(pilot, lambda: isinstance(pilot.app.focused, LiveTable))


@pytest.mark.parametrize(
    "progress", ["5", "[]", '{"done": "x"}', '{"done": 1e999}', "no JSON", '{"done": true}']
)
def test_damaged_progress_is_not_shown(path: Address, engine: DurableEngine, progress: str) -> None:
    task = begin(engine)
    engine.database.write(lambda tx: record_progress(tx, task.run_id, progress, ""))
    with Monitor(path, redaction=None) as monitor:
        detail = monitor.snapshot(Want(task_id=task.task_id)).task
    assert detail is not None
    assert detail.attempts[0].progress is None
    engine.database.write(
        lambda tx: tx.execute("UPDATE runs SET progress = NULL")
    )  # For the check at the end.


def test_a_secret_whose_name_was_cut_off_is_not_shown(path: Address, engine: DurableEngine) -> None:
    task = begin(engine)
    note(engine, task, f"password=hunter2-{'x' * 30}\n" + "y" * (MAX_LOG_CHARS - 25) + "\n")
    with Monitor(path) as monitor:
        detail = monitor.snapshot(Want(task_id=task.task_id)).task
    assert detail is not None
    assert detail.attempts[0].log == "y" * (MAX_LOG_CHARS - 25) + "\n"
