"""The overview puts the problems first, says what helps, and leaves out what has no room."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.presentation.problems.verdict import problems, with_verdict
from dura.records import Want
from dura_tui.settings.config import Settings
from dura_tui.settings.keys import Keymap
from dura_tui.views.overview_layout import Contents, lay_out
from dura_tui.views.remedies import remedy_of
from support.claims import started
from support.clocks import ManualClock
from support.stores import Address
from tui.harness import Screen, ask, gone, running, says, table, text, unbroken, until


def pause_queues(engine: DurableEngine, clock: ManualClock, count: int) -> None:
    """A problem and a task name for each of so many queues."""
    for number in range(count):
        engine.spawn_task(name=f"job{number:02}", params=None, queue=f"queue{number:02}")
        engine.pause_queue(f"queue{number:02}")
    clock.advance(60)


def fail(engine: DurableEngine, message: str = "'day'") -> str:
    task = started(engine, name="import_catalog", params=None, max_attempts=1)
    engine.fail_run(
        run_id=task.run_id, reason={"type": "KeyError", "message": message}, claim_token=task.claim_token
    )
    return task.task_id


def line_of(pilot: Screen, word: str) -> int:
    return next(place for place, line in enumerate(text(pilot).splitlines()) if word in line)


async def test_seven_problems_fit_on_a_small_screen_and_no_table_is_squeezed(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 7)
    async with running(path, clock) as pilot:
        await says(pilot, "NEEDS ATTENTION   ▲ 7 warnings", "job04")
        assert text(pilot).count(" is paused for 1m") == 7
        assert "CHANGED" not in text(pilot)


async def test_the_first_line_breaks_between_its_figures(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for name in ("reconcile_invoices", "send_reminder"):
        started(engine, name=name, params=None)
    async with running(path, clock) as pilot:
        await says(pilot, "oldest unfinished: reconcile_invoices 0s, send_reminder 0s")
        assert line_of(pilot, "○ no alarm  0 done") + 1 == line_of(pilot, "oldest unfinished")


async def test_each_severity_has_a_sign_of_its_own(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine)
    started(engine, name="resize", params=None)
    engine.pause_queue("empty")
    clock.advance(600)
    async with running(path, clock) as pilot:
        await says(pilot, "■ a lease expired", "▲ import_catalog", "· empty is paused", "■ 1 critical")


async def test_the_selected_problem_shows_what_its_row_cuts_and_nothing_moves_with_the_cursor(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine, "the supplier's file has no column for [b]the day[/b] on which its prices begin")
    engine.pause_queue("empty")
    async with running(path, clock) as pilot:
        await says(pilot, "its prices begin", "[b]the day[/b]", "R requeue  K acknowledge")
        assert "→ requeue them, or acknowledge the failures" in unbroken(pilot)
        names = line_of(pilot, "PENDING")
        await pilot.press("j")
        await says(pilot, "→ resume the queue   Z resume")
        assert line_of(pilot, "PENDING") == names
        await pilot.press("tab")
        await gone(pilot, "Z resume")


async def test_the_key_of_a_remedy_follows_the_settings_and_works_in_the_overview(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 2)
    async with running(path, clock, settings=Settings(keymap=Keymap({"resume": ["f3"]}))) as pilot:
        await says(pilot, "→ resume the queue   f3 resume")
        await pilot.press("j")
        chosen = table(pilot).record.filter
        await pilot.press("f3")
        await says(pilot, "Resume this queue?", f"queue {chosen}", "^o copies this as a dura command")
        await pilot.press("y")
        await says(pilot, f"✓ resumed queue {chosen}", "▲ 1 warning")


def test_the_keys_and_their_targets_do_not_depend_on_words(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine)
    ask(engine, started(engine, name="ship", params=None), "Ship it?", {"type": "boolean"})
    pause_queues(engine, clock, 2)
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(with_verdict(Want()))
    found = problems(snapshot, clock())
    remedies = [remedy_of(replace(each, advice="x", filter="x", text=()), snapshot) for each in found]
    assert [(each.actions, each.target.queue) for each in remedies] == [
        (("resume",), "queue00"),
        (("resume",), "queue01"),
        (("requeue", "acknowledge"), None),
        (("answer",), None),
    ]
    assert remedies[2].target.many.title == "failed with KeyError"
    assert remedies[3].target.name == "ship"


async def test_requeueing_a_problem_leaves_acknowledged_failures_alone(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    seen = fail(engine)
    async with running(path, clock) as pilot:
        await says(pilot, "K acknowledge")
        await pilot.press("K")
        await says(pilot, "1 task.", "y does it")
        await pilot.press("y")
        await says(pilot, "ended · ")
    others = [fail(engine), fail(engine)]
    async with running(path, clock) as pilot:
        await says(pilot, "R requeue")
        await pilot.press("R")
        await says(pilot, "2 tasks.", *(task_id[-8:] for task_id in others))
        assert seen[-8:] not in text(pilot)


async def test_a_question_is_answered_from_the_overview(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    ask(engine, started(engine, name="ship", params=None), "Ship it?", {"type": "boolean"})
    async with running(path, clock) as pilot:
        await says(pilot, "WORTH KNOWING", "i answer")
        await pilot.press("i")
        await says(pilot, "Ship it?")


async def test_a_remedy_for_tasks_that_must_be_chosen_leads_to_their_list(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for error in ("KeyError", "OSError"):
        task = started(engine, name="import_catalog", params=None, max_attempts=1)
        engine.fail_run(run_id=task.run_id, reason={"type": error}, claim_token=task.claim_token)
    clock.advance(3600)
    async with running(path, clock) as pilot:
        await says(pilot, "2 tasks failed earlier", "enter, then R requeue")
        await pilot.press("enter", "R")
        await says(pilot, "failed with", "1 task.", "y does it")


async def test_an_action_that_is_no_remedy_ignores_the_selected_problem(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine)
    async with running(path, clock) as pilot:
        await says(pilot, "R requeue")
        await pilot.press("e")
        await says(pilot, "Emit an event", "Event name")


async def test_read_only_mode_has_the_advice_without_a_key(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 1)
    async with running(path, clock, read_only=True) as pilot:
        await says(pilot, "→ resume the queue")
        assert "Z resume" not in text(pilot)


async def test_tab_reaches_the_names_that_many_problems_have_displaced(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 20)
    async with running(path, clock) as pilot:
        await says(pilot, "tab names")
        assert "job00" not in text(pilot)
        await pilot.press("tab")
        await says(pilot, "▲ 20 warnings", "job00", "job15", "enter history")
        await pilot.press("shift+tab")
        await until(pilot, lambda: text(pilot).count(" is paused for 1m") == 14)


@pytest.mark.parametrize(("wide", "tall"), list(product((False, True), repeat=2)))
def test_the_parts_fit_and_a_table_has_five_rows_or_all_or_none(wide: bool, tall: bool) -> None:
    for lines, count, rows in product(range(6, 60), (0, 1, 7, 40), (0, 2, 8, 30)):
        contents = Contents(problems=count, remedy=3, names=rows, changes=rows, workers=rows)
        got = lay_out(lines, contents, wide=wide, tall=tall)
        right = got.changes + got.workers + bool(got.workers)
        tables = max(got.names, right) if wide else got.names + right + bool(got.changes)
        chart = got.chart + (2 if got.chart > 1 else 0)
        numbers = got.gap + got.totals + chart + got.facts + got.table_gap
        assert got.problems + got.more + got.remedy + numbers + tables <= lines
        assert all(each == 0 or each > min(rows, 5) for each in (got.names, got.changes, got.workers))
        assert bool(got.more) == (count > max(got.problems - 1, 0))
        assert lay_out(lines, contents, wide=wide, tall=tall, focused="names").names > 1
