"""A task's page while its steps are retried: calls, rounds, what follows the cursor, and who gets the rows."""

import re

import pytest

from dura import DurableEngine
from dura.actions.action import Target
from dura.actions.requeue import Requeue
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.task.steps import step_key
from dura.records import Want
from support.scenarios.retried import fail, restarted, retried, take
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.drawn_rows import bars
from tui.support.harness import Screen, caught_up, go_to, open_task, running, says, table, text

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


async def put_cursor(pilot: Screen, words: str) -> None:
    shown = table(pilot)
    shown.move_to(next(key for key, row in shown.rows.items() if words in " ".join(map(plain, row.cells))))
    await caught_up(pilot)


def line_of(pilot: Screen, words: str) -> int:
    return next(number for number, line in enumerate(text(pilot).splitlines()) if words in line)


def test_each_attempt_is_drawn_and_parallel_steps_overlap(engine: DurableEngine, clock: ManualClock) -> None:
    task_id = retried(engine, clock)
    assert bars(engine, clock, task_id, 22, with_parts=True) == [
        ("✓ plan", "▇"),
        ("✓ hotel", " ▇▇───▇▇"),
        ("✗ attempt 1", " ▇▇"),
        ("✓ attempt 2", "      ▇▇"),
        ("↻ flight", " ▇▇▇──▇▇▇▇─────────▇▇▇"),
        ("✗ attempt 1", " ▇▇▇"),
        ("✗ attempt 2", "      ▇▇▇▇"),
        ("✗ attempt 3", "                   ▇▇▇"),
    ]


@pytest.mark.parametrize("size", [(200, 50), (120, 35)])
async def test_the_traceback_follows_the_cursor_and_the_log_has_every_attempt(
    path: Address, engine: DurableEngine, clock: ManualClock, size: tuple[int, int]
) -> None:
    task_id = retried(engine, clock)
    async with running(path, clock, size=size) as pilot:
        await open_task(pilot, task_id)
        await says(
            pilot,
            "travel.py:43 in book_flight",
            "asking airline 1",
            "flight, attempt 3 ─",
            "asking airline 3",
        )
        assert text(pilot).count("✗ attempt 3") == 1
        assert "run 2" not in text(pilot)
        log_at = line_of(pilot, "─ Log ─")
        await pilot.press("down", "down")
        await says(pilot, "travel.py:42 in book_flight")
        assert line_of(pilot, "─ Log ─") == log_at
        await put_cursor(pilot, "hotel")
        await pilot.press("right", "down")
        await says(pilot, "LookupError: no rooms", "travel.py:41 in book_hotel")
        await pilot.press("left")
        assert (table(pilot).key, "no rooms" in text(pilot)) == (step_key("hotel"), False)


async def test_the_pane_shows_each_new_failure_until_the_cursor_is_moved(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = retried(engine, clock)
    async with running(path, clock, size=(120, 50)) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "travel.py:43")
        table_at = line_of(pilot, "TOOK")
        clock.advance(20)
        task = take(engine)
        await says(pilot, "● running")
        assert line_of(pilot, "TOOK") == table_at
        fail(engine, task, 4, "OSError: sold out", took=0, delay=5)
        await says(pilot, "travel.py:44", "asking airline 4")
        await pilot.press("down")
        clock.advance(5)
        fail(engine, take(engine), 5, "OSError: closed", took=0, delay=5)
        await says(pilot, "✗ attempt 5", "travel.py:41")


async def test_a_round_is_not_called_an_attempt(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = restarted(engine, clock)
    async with running(path, clock, size=(120, 50)) as pilot:
        await pilot.press("4")
        await says(pilot, "round 3")
        await go_to(pilot, "5", task_id)
        await says(pilot, "round 3")
        await pilot.press("enter")
        await says(pilot, "round 3   attempt 2", "✓ round 1", "✗ round 2, attempt 1", "◐ morning")
        assert not re.search(r"run [3-9]|ATTEMPTS", text(pilot))


def test_a_failed_attempt_and_a_requeue_name_the_round(engine: DurableEngine, clock: ManualClock) -> None:
    task_id = restarted(engine, clock)
    with Monitor(engine.db_path, clock=clock) as monitor:
        snapshot = monitor.snapshot(Want(failures=10, task_id=task_id))
    assert snapshot.task is not None
    failed = {run.run_id: run.round for run in snapshot.task.attempts if run.state == "failed"}
    assert {run.run_id: run.round for run in snapshot.failures} == failed
    assert max(failed.values()) > 1
    engine.cancel_task(task_id, undo=False)
    outcome = Requeue(target=Target(task_id=task_id, name="watch")).call(engine, "ann", None)
    assert outcome.text.endswith("it is ready")
