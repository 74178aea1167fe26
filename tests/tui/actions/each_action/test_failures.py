"""Groups of failures, and requeueing a group: in batches, stopped, refused, with a report."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from textual.widgets import Static

from dura import Context, DurableEngine, GiveUp
from dura.actions import perform as performing
from dura.actions.requeue import Requeue
from dura.filters import parse
from dura.monitor import Monitor
from dura.records import FailureGroups, FailureKey, TaskQuery, Want
from dura_tui.actions import bulk as bulks
from dura_tui.actions.bulk import BulkOrder, Tally, carry_out_all
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import Operator
from dura_tui.views.failures import _conditions
from monitor.lists.monitored import finish_step
from support.scenarios import stalled
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.harness import (
    Screen,
    fail_in_step,
    fill,
    go_to,
    header,
    monitor,
    rows_shown,
    running,
    says,
    table,
    text,
    type_over,
    unbroken,
    until,
    view,
)


def fail(
    engine: DurableEngine,
    kind: str | None,
    *,
    done: tuple[str, ...] = (),
    final: bool = True,
    **spawn: object,
) -> str:
    """A task whose attempt fails; its id."""
    attempts = 1 if final else 2
    engine.spawn_task(**{"name": "sync", "params": None, "max_attempts": attempts, **spawn})  # type: ignore[arg-type]
    task = claim(engine)
    for step in done:
        finish_step(engine, task, step)
    reason = {"message": "boom"} if kind is None else {"type": kind, "message": "boom"}
    engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)
    if not final:
        retried = claim(engine)
        engine.complete_run(run_id=retried.run_id, claim_token=retried.claim_token)
    return task.task_id


def groups(path: Address, clock: ManualClock, by: str, line: str = "") -> FailureGroups:
    with Monitor(path, clock=clock) as monitor:
        found = monitor.snapshot(Want(failure_groups=by, where=parse(line))).failure_groups
    assert found is not None
    return found


def states(path: Address) -> dict[str, int]:
    return dict(rows(path, "SELECT state, COUNT(*) FROM tasks GROUP BY state"))


# --- the groups ------------------------------------------------------------------------------------------------------


def test_failures_are_grouped_by_type_and_only_tasks_that_are_failed_now_count_as_failed(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine, "TimeoutError")
    fail(engine, "ValueError", final=False)
    clock.advance(600)
    last = fail(engine, "TimeoutError", name="charge")
    fail(engine, None)
    found = groups(path, clock, "error")
    assert [(group.key, group.tasks, group.attempts) for group in found.groups] == [
        ("TimeoutError", 2, 2), ("no type", 1, 1), ("ValueError", 0, 1),
    ]  # fmt: skip
    assert sum(group.tasks for group in found.groups) == states(path)["failed"]
    [timeouts, *_] = found.groups
    assert (timeouts.latest_task_id, timeouts.names) == (last, ("charge", "sync"))
    assert timeouts.latest_error == "TimeoutError: boom"
    assert timeouts.hour == (0,) * 9 + (1, 0, 1)
    assert timeouts.day == (0,) * 23 + (2,)
    assert (found.attempts, found.capped) == (4, False)


def test_the_failed_step_is_the_first_declared_one_that_had_not_finished(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    steps = ["load", "push", "note"]
    fail(engine, "E", steps=steps)
    fail(engine, "E", steps=steps, done=("load",))
    fail(engine, "E", steps=steps, done=("load", "push", "note"))
    fail(engine, "E", done=("b", "a"))
    fail(engine, "E")
    assert {group.key for group in groups(path, clock, "step").groups} == {
        "sync at load", "sync at push", "sync after its last step", "sync after b", "sync before any step",
    }  # fmt: skip


def test_the_failed_step_is_the_one_that_the_reason_names(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = fail_in_step(engine, path, finished="load", failed="push")
    [group] = groups(path, clock, "step").groups
    assert (group.key, group.tasks) == ("sync at push", 1)
    with Monitor(path, clock=clock) as monitor:
        where = tuple(_conditions(group))
        page = monitor.snapshot(Want(tasks=TaskQuery(where=where))).tasks
    assert page is not None
    assert [(row.task_id, row.steps_done) for row in page.tasks] == [(task, 1)]


@pytest.mark.parametrize(("steps", "place"), [(["flight"], "after flight"), ([], "before any step")])
def test_an_undo_step_is_not_the_place_of_a_failure(
    steps: list[str], place: str, path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    def book(ctx: Context) -> None:
        for step in steps:
            ctx.step(step, int)
        ctx.on_failure("refund", lambda: clock.advance(1))
        raise GiveUp("no room")

    task, _ = stalled.begin(engine, book)
    assert ("refund",) in rows(path, "SELECT checkpoint_name FROM checkpoints")
    [group] = groups(path, clock, "step").groups
    assert (group.key, group.tasks) == (f"book {place}", 1)
    with Monitor(path, clock=clock) as monitor:
        page = monitor.snapshot(Want(tasks=TaskQuery(where=tuple(_conditions(group))))).tasks
    assert page is not None
    assert [row.task_id for row in page.tasks] == [task]


async def test_failures_are_filtered_by_their_end_and_by_acknowledgement(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.acknowledge_task(fail(engine, "SeenError"))
    fail(engine, "OldError")
    clock.advance(7200)
    fail(engine, "NewError")
    async with running(path, clock) as pilot:
        await pilot.press("6")
        for line, keys in {
            "acknowledged:yes": {"SeenError"},
            "acknowledged:no": {"OldError", "NewError"},
            "ended<1h": {"NewError"},
            "ended>1h acknowledged:no": {"OldError"},
        }.items():
            view(pilot).set_filter(line)
            await until(pilot, lambda keys=keys: set(table(pilot).keys) == keys)


def test_steps_that_a_later_attempt_finished_do_not_move_an_earlier_failure(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="sync", params=None, steps=["load", "push"], max_attempts=2)
    for step in (None, "load"):
        task = claim(engine)
        if step:
            finish_step(engine, task, step)
        engine.fail_run(run_id=task.run_id, reason={"type": "E"}, claim_token=task.claim_token)
        clock.advance(1)
    assert {group.key: group.tasks for group in groups(path, clock, "step").groups} == {
        "sync at load": 0, "sync at push": 1,
    }  # fmt: skip


def test_a_sample_that_does_not_reach_back_leaves_the_bars_open(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.monitor.lists.tasks.failures._SAMPLE", 2)
    for _ in range(3):
        fail(engine, "E")
        clock.advance(400)
    found = groups(path, clock, "step")
    assert found.capped
    assert found.groups[0].hour == (None,) * 8 + (1, 1, 0, 0)


@pytest.mark.parametrize("by", ["error", "step"])
@pytest.mark.parametrize("release", ["", pytest.param("1.3.0", marks=pytest.mark.sqlite)])
def test_counts_are_exact_or_marked_as_lower_bounds_however_much_is_read(
    path: Address,
    engine: DurableEngine,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
    by: str,
    release: str,
) -> None:
    """Old failures lie behind many attempts of tasks that went on to succeed."""
    kinds = {"MemoryError": 2, "ValueError": 5, "TimeoutError": 9}
    for kind, count in kinds.items():
        for _ in range(count):
            fail(engine, kind, name=kind)
            clock.advance(1)
    for _ in range(12):
        fail(engine, "TimeoutError", name="TimeoutError", final=False)
        clock.advance(1)
    if release:
        with closing(sqlite3.connect(path)) as store:
            store.executescript("DROP INDEX runs_failed; DROP INDEX tasks_terminal;")
    exact = 0
    for sample in range(1, 32):
        monkeypatch.setattr("dura.monitor.lists.tasks.failures._SAMPLE", sample)
        found = groups(path, clock, by, "name:*")
        tasks = {group.names[0]: group.tasks for group in found.groups}
        attempts = {group.names[0]: group.attempts for group in found.groups}
        assert found.tasks_capped or tasks == kinds
        assert found.capped or attempts == kinds | {"TimeoutError": 21}
        assert all(count <= kinds[kind] for kind, count in tasks.items())
        assert all(tasks[kind] <= count for kind, count in attempts.items())
        exact += not found.tasks_capped
    assert exact == 31 - 16


async def test_a_count_that_may_be_too_low_says_so(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    for kind in ("MemoryError", "ValueError", "ValueError", "ValueError"):
        fail(engine, kind, name=kind)
        clock.advance(1)
    async with running(path, clock, size=(100, 24)) as pilot:
        monkeypatch.setattr("dura.monitor.lists.tasks.failures._SAMPLE", 2)
        await show(pilot, "ValueError")
        await until(
            pilot, lambda: all(part in unbroken(pilot) for part in ("3 3 ValueError", "1 1 MemoryError"))
        )
        await pilot.press("colon", *"group", "enter")
        await until(pilot, lambda: "≥2 ≥2 ValueError before any step" in unbroken(pilot))
        assert "MemoryError" not in text(pilot)


def test_failed_tasks_of_a_group_are_those_that_failed_last_and_say_when_there_are_more(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = [fail(engine, "E") for _ in range(4)]
    fail(engine, "F")
    fail(engine, "E", final=False)
    key = FailureKey(by="error", key="E")
    with Monitor(path, clock=clock) as monitor:
        found = monitor.snapshot(Want(failed_tasks=key)).failed_tasks
        assert found is not None
        assert ({task.task_id for task in found.tasks}, found.capped) == (set(made), False)
        monkeypatch.setattr("dura.monitor.lists.tasks.failures._MAX_FAILED_TASKS", 3)
        found = monitor.snapshot(Want(failed_tasks=key)).failed_tasks
        assert found is not None
        assert (len(found.tasks), found.capped) == (3, True)


# --- many at once ----------------------------------------------------------------------------------------------------


def seen(path: Address) -> tuple[Target, ...]:
    """All tasks as they are now."""
    found = rows(path, "SELECT task_id, last_attempt_run, task_name, state FROM tasks ORDER BY rowid")
    return tuple(Target(task_id=task, run_id=run, name=name, state=state) for task, run, name, state in found)


def bulk(action: str, targets: tuple[Target, ...], reason: str | None = None) -> BulkOrder:
    return BulkOrder(action, tuple(Requeue(target=target) for target in targets), len(targets), reason=reason)


def do(
    path: Address, targets: tuple[Target, ...], stop_after: int = 10**6, read_only: bool = False
) -> list[Tally]:
    told: list[Tally] = []
    asked = iter(range(10**6))
    operator = Operator(str(path), actor="ann@web1", read_only=read_only)
    carry_out_all(
        operator,
        bulk("requeue", targets, reason="fixed"),
        progress=told.append,
        stopped=lambda: next(asked) >= stop_after,
    )
    return told


def test_what_moved_on_is_skipped_what_does_not_fit_is_refused_and_the_rest_is_done(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(4):
        fail(engine, "E")
    fail(engine, "E", final=False)
    targets = seen(path)
    assert targets[0].task_id is not None
    engine.requeue_task(targets[0].task_id)
    *_, tally = do(path, targets)
    assert (tally.changed, tally.refused, tally.skipped, tally.ended) == (3, 1, 1, True)
    assert {(reason.moved, reason.count, reason.named) for reason in tally.reasons} == {
        (True, 1, (targets[0].title,)), (False, 1, (targets[4].title,)),
    }  # fmt: skip
    assert tally.line == "Requeued 3 tasks, skipped 1 (changed meanwhile), refused 1."
    entries = rows(path, "SELECT actor, reason, after FROM dura_audit")
    assert entries == [("ann@web1", "fixed", "changed 3 of 5, skipped 1, refused 1")]


def test_progress_is_reported_after_each_batch_and_a_stop_ends_before_the_next_task(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulks, "BATCH", 2)
    for _ in range(6):
        fail(engine, "E")
    told = do(path, seen(path), stop_after=5)
    assert [tally.changed for tally in told] == [2, 4, 5]
    assert (told[-1].stopped, told[-1].ended) == (True, True)
    assert told[-1].line == "Requeued 5 tasks, not tried 1."
    assert states(path) == {"pending": 5, "failed": 1}


def test_a_store_that_cannot_be_opened_ends_it_with_the_reason(tmp_path: Path) -> None:
    [tally] = do(tmp_path / "gone.db", (Target(task_id="t", run_id="r", name="x", state="failed"),))
    assert (tally.changed, tally.ended) == (0, True)
    assert "requeue failed" in tally.trouble
    assert "not tried 1" in tally.line


def test_read_only_refuses_all_of_it(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    fail(engine, "E")
    *_, tally = do(path, seen(path), read_only=True)
    assert (tally.changed, tally.done) == (0, 0)
    assert tally.trouble.startswith("requeue is refused: read-only")
    assert states(path) == {"failed": 1}


@pytest.mark.parametrize("name", [name for name, action in ACTIONS.items() if not action.past])
def test_an_action_for_one_task_is_not_done_to_many(
    name: str, path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine, "E")
    tally = carry_out_all(
        Operator(str(path)),
        bulk(name, seen(path)),
        progress=print,
        stopped=lambda: False,
    )
    assert "only one row at a time" in tally.trouble


# --- the view --------------------------------------------------------------------------------------------------------


async def show(pilot: Screen, key: str) -> None:
    await go_to(pilot, "6", key)


async def test_the_latest_error_of_a_group_is_shown_below_the_list(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(2):
        fail(engine, "TimeoutError", steps=["load", "push"], done=("load",))
    fail(engine, "ValueError", steps=["load", "push"])
    async with running(path, clock) as pilot:
        await show(pilot, "TimeoutError")
        await says(pilot, "TimeoutError: boom", "before step push finished")
        await pilot.press("j")
        await says(pilot, "ValueError: boom", "before step load finished")
        await pilot.resize_terminal(200, 24)
        # There the whole task is beside the list.
        await until(pilot, lambda: len(re.findall("✗ failed +ValueError: boom", text(pilot))) == 1)


@pytest.mark.slow
async def test_a_group_repeats_steps_only_once_their_number_was_typed(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for _ in range(12):
        fail(engine, "TimeoutError", steps=["load", "push"], done=("load",))
    other = fail(engine, "ValueError")
    async with running(path, clock) as pilot:
        await show(pilot, "TimeoutError")
        await says(pilot, "13 failed tasks", "by error", "⁶Failures 13")
        await pilot.press("R")
        await says(pilot, "failed with TimeoutError", f"{LIT}Requeue")
        assert "to continue" not in text(pilot), "resuming repeats nothing"
        await pilot.press("down")
        await says(pilot, "Type 12 to continue")
        await pilot.press("1", "enter")
        await says(pilot, "✗ You typed 1; type 12 to continue.")
        await pilot.press("escape")
        await until(pilot, lambda: len(pilot.app.screen_stack) == 1)
        assert states(path) == {"failed": 13}
        await pilot.press("R")
        await says(pilot, "Requeues 12 tasks")
        await pilot.press("down", "1", "2", "y")
        await says(pilot, "12 of 12", "Requeued 12 tasks, 12 with a warning.", "esc close")
        await pilot.press("escape")
        await until(pilot, lambda: len(pilot.app.screen_stack) == 1)
        assert rows(path, "SELECT * FROM checkpoints") == []
        await until(pilot, lambda: "⁶Failures 1" in header(pilot))
        await pilot.press("j", "colon", *"group", "enter")
        await says(pilot, "by step", "sync before any step", "sync at load")
        assert rows_shown(pilot) == 2
        await until(pilot, lambda: table(pilot).keys[0] == "sync before any step")
        await pilot.press("enter")
        await says(pilot, "✗ failed", other[-8:])
    assert states(path) == {"pending": 12, "failed": 1}


async def test_a_group_whose_tasks_were_all_tried_again_offers_nothing(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine, "ValueError", final=False)
    async with running(path, clock) as pilot:
        await show(pilot, "ValueError")
        assert "R requeue" not in text(pilot)
        await pilot.press("R")
        await says(pilot, "✗ no task under the cursor")


def bar_cells(pilot: Screen) -> int:
    drawn = str(monitor(pilot).screen.query_one("#bar", Static).render())
    return drawn.count("█") + drawn.count("░")


async def test_a_stop_key_ends_a_long_order(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulks, "BATCH", 1)
    monkeypatch.setattr(performing, "_MAX_TOGETHER", 1)
    for _ in range(40):
        fail(engine, "E")
    async with running(path, clock) as pilot:
        await show(pilot, "E")
        await pilot.press("R")
        await says(pilot, "Requeues 40 tasks")
        attempt = performing.perform

        def stop_at_the_third(*args: object) -> object:
            outcome = attempt(*args)  # type: ignore[arg-type]
            if states(path).get("pending") == 3:
                monitor(pilot).call_from_thread(monitor(pilot).screen.action_stop)  # type: ignore[attr-defined]
            return outcome

        monkeypatch.setattr(performing, "perform", stop_at_the_third)
        await pilot.press("4", "0", "enter", "y")
        await says(pilot, "Requeued 3 tasks, not tried 37.", "esc close")
        for width in (40, 100):
            await pilot.resize_terminal(width, 24)
            await until(pilot, lambda: bar_cells(pilot) == min(width - 30, 40))  # noqa: B023
        await pilot.press("escape")
    assert states(path) == {"pending": 3, "failed": 37}


async def test_a_search_for_words_of_an_error_names_the_filter_that_finds_them(path, engine, clock):
    fill(engine)
    async with running(path, clock) as pilot:
        await pilot.press("6")
        for line, shown in (
            ("no price", 'to search the errors, use error:"no price"'),
            ('error:"no price"', "ValueError"),
        ):
            await pilot.press("slash")
            await type_over(pilot, line)
            await pilot.press("enter")
            await says(pilot, shown)
