"""`dura task` for tasks whose steps have failed, and for tasks that have restarted."""

import re

from cli.program.shop import Command
from dura import Context, DurableEngine, Step
from support.scenarios import stalled
from support.scenarios.retried import restarted, retried
from support.stores.clocks import ManualClock


def labels(page: str) -> list[str]:
    """The first column of the table."""
    rows = page.partition("\n  STEP ")[2].partition("\n\n")[0].splitlines()[1:]
    return [re.sub(r"(\S)  .*", r"\1", line) for line in rows]


def test_calls_are_listed_under_their_step(dura: Command, engine: DurableEngine, clock: ManualClock) -> None:
    page = dura("task", engine.db_path, retried(engine, clock), "--failures", "9").out
    assert labels(page) == [
        "✓ plan",
        "✓ hotel",
        "  ✗ attempt 1",
        "  ✓ attempt 2",
        "↻ flight",
        "  ✗ attempt 1",
        "  ✗ attempt 2",
        "  ✗ attempt 3",
    ]
    assert not re.search(r"\brun \d", page)
    assert "attempt 4 of 5" in page
    assert "the latest 4 of 4" in page
    assert re.findall(r"^(\S.*of step \w+)  ", page, re.MULTILINE) == [
        "attempt 1 of step hotel",
        "attempt 1 of step flight",
        "attempt 2 of step flight",
        "attempt 3 of step flight",
    ]


def test_without_recorded_calls_the_page_still_has_the_errors_of_the_runs(
    dura: Command, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = retried(engine, clock)
    engine.database.write(lambda tx: tx.changes("DELETE FROM dura_failed_calls", ()))
    page = dura("task", engine.db_path, task_id).out
    assert "TimeoutError: the airline does not answer" in page


def test_calls_that_were_dropped_are_counted(
    dura: Command, engine: DurableEngine, clock: ManualClock
) -> None:
    def sync(ctx: Context) -> None:
        ctx.step(Step("fetch", attempts=24), stalled.throw, OSError("down\x1b[2J"))

    task_id, app = stalled.begin(engine, sync)
    for _ in range(23):
        clock.advance(86_400)
        stalled.work(engine, app)
    page = dura("task", engine.db_path, task_id).out
    assert labels(page)[1:] == [f"  ✗ attempt {number}" for number in range(1, 25)]
    engine.database.write(
        lambda tx: tx.changes("UPDATE runs SET failed_step = NULL WHERE attempt BETWEEN 2 AND 5", ())
    )
    page = dura("task", engine.db_path, task_id).out
    assert re.search(
        r"fetch +failed permanently after 24 attempts.*\n.*attempt 1 .*\n"
        r".*4 failed attempts not kept.*\n.*attempt 6 ",
        page,
    )
    assert "\x1b" not in page


def test_the_call_after_a_requeue_does_not_continue_the_count(dura: Command, engine: DurableEngine) -> None:
    errors = [OSError("down")]

    def sync(ctx: Context) -> None:
        ctx.step(Step("fetch", attempts=1), lambda: stalled.throw(errors.pop()) if errors else None)

    task_id, app = stalled.begin(engine, sync)
    assert labels(dura("task", engine.db_path, task_id).out) == ["✗ fetch"]
    engine.requeue_task(task_id)
    stalled.work(engine, app)
    page = dura("task", engine.db_path, task_id).out
    assert labels(page) == ["✓ fetch", "  ✗ attempt 1", "  ✓ last attempt"]


def test_attempts_are_counted_in_their_round(
    dura: Command, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = restarted(engine, clock)
    page = dura("task", engine.db_path, task_id, "--failures", "2").out
    assert {"✓ round 1", "✗ round 2, attempt 1", "✓ round 2", "✓ look", "◐ morning"} <= {*labels(page)}
    for words in ("round 3   attempt 2", "round 2, attempt 1  ", "attempt 1 of step look"):
        assert words in page
    for command in ("tasks", "sleeping"):
        assert "round 3" in dura(command, engine.db_path).out
    found = dura("task", engine.db_path, task_id, "--json").json["task"]
    assert (found["attempts"], found["round"]) == (5, 3)
