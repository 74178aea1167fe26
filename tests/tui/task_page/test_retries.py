"""A task's page while its steps are retried: calls, rounds, what follows the cursor, and who gets the rows."""

import re

import pytest

from dura import DurableEngine
from dura.actions.action import Target
from dura.actions.requeue import Requeue
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.records import Want
from dura_tui.views import timeline
from support.scenarios.retried import fail, restarted, retried, take
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, caught_up, go_to, open_task, running, says, table, text


async def put_cursor(pilot: Screen, words: str) -> None:
    shown = table(pilot)
    shown.move_to(next(key for key, row in shown.rows.items() if words in " ".join(map(plain, row.cells))))
    await caught_up(pilot)


def line_of(pilot: Screen, words: str) -> int:
    return next(number for number, line in enumerate(text(pilot).splitlines()) if words in line)


def test_each_call_is_drawn_and_parallel_steps_overlap(engine: DurableEngine, clock: ManualClock) -> None:
    task_id = retried(engine, clock)
    with Monitor(engine.db_path, clock=clock) as monitor:
        detail = monitor.snapshot(Want(task_id=task_id)).task
    assert detail is not None
    of = timeline.Scale(ManualClock().moment, clock())

    def drawn(*, brief: bool) -> list[tuple[str, str]]:
        tracks = timeline.tracks(detail, clock(), each_attempt=not brief, each_call=not brief)
        return [(plain(track.label), plain(timeline.draw(track, of, 22)).rstrip()) for track in tracks]

    assert drawn(brief=False)[4:] == [
        ("✓ plan", "━"),
        ("✓ hotel", " ━━✗┄┄━━"),
        ("  ✗ attempt 1", " ━━✗"),
        ("  ✓ attempt 2", "      ━━"),
        ("↻ flight", " ━━━✗┄━━━✗┄┄┄┄┄┄┄┄┄━━✗"),
        ("  ✗ attempt 1", " ━━━✗"),
        ("  ✗ attempt 2", "      ━━━✗"),
        ("  ✗ attempt 3", "                   ━━✗"),
    ]
    assert [label for label, _ in drawn(brief=True)] == ["↻ 4 runs", "✓ plan", "✓ hotel", "↻ flight"]


@pytest.mark.parametrize("size", [(200, 50), (120, 50)])
async def test_the_traceback_and_the_log_follow_the_cursor(
    path: Address, engine: DurableEngine, clock: ManualClock, size: tuple[int, int]
) -> None:
    task_id = retried(engine, clock)
    async with running(path, clock, size=size) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "why attempt 3 of step flight failed", "log of attempt 3", "asking airline 3")
        assert text(pilot).count("✗ attempt 3") == 1
        assert "run 2" not in text(pilot)
        log_at = line_of(pilot, "log of attempt")
        await put_cursor(pilot, "no rooms")
        await says(pilot, "why attempt 1 of step hotel failed", "line 41, in book_hotel", "asking airline 1")
        assert "asking airline 3" not in text(pilot)
        assert line_of(pilot, "log of attempt") == log_at
        await put_cursor(pilot, "no seats")
        await pilot.press("t", "t")
        await says(pilot, "why attempt 3 of step flight failed")
        assert table(pilot).id == "times"
        await pilot.press("up")
        await says(pilot, "why attempt 2 of step flight failed", "asking airline 2")


async def test_the_cursor_goes_to_each_new_failure_until_it_is_moved(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = retried(engine, clock)
    async with running(path, clock, size=(120, 50)) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "why attempt 3 of step flight failed")
        table_at = line_of(pilot, "TOOK")
        clock.advance(20)
        task = take(engine)
        await says(pilot, "● running")
        assert line_of(pilot, "TOOK") == table_at
        fail(engine, task, 4, "OSError: sold out", took=0, delay=5)
        await says(pilot, "why attempt 4 of step flight failed", "asking airline 4")
        await pilot.press("up")
        clock.advance(5)
        fail(engine, take(engine), 5, "OSError: closed", took=0, delay=5)
        await says(pilot, "✗ attempt 5", "why attempt 3 of step flight failed")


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
        await says(pilot, "round 3   attempt 2", "ROUNDS", "✓ round 1", "◐ round 3, attempt 2")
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
