"""The overview puts the problems first, says what helps, and leaves out what has no room."""

from dataclasses import replace
from datetime import timedelta

from dura import DurableEngine
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura_tui.settings.config import Settings
from dura_tui.settings.keys import Keymap
from dura_tui.views.problems import _target
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.series import living_pool
from support.stores.stores import Address
from tui.support.harness import (
    Screen,
    ask,
    fill,
    gone,
    in_dialog,
    monitor,
    running,
    says,
    table,
    text,
    unbroken,
    until,
    view,
)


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
        await says(pilot, "─ Needs attention", "─ Due next", "─ Tasks", "job03")
        assert text(pilot).count(" is paused; 1 task waits") == 7
        assert "Recent changes" not in text(pilot)


async def test_the_selected_problem_shows_what_its_row_cuts_and_the_keys_that_help(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine, "the supplier's file has no column for [b]the day[/b] on which its prices begin")
    engine.pause_queue("empty")
    async with running(path, clock) as pilot:
        await says(pilot, "begin", "[b]the day[/b]", "R requeue  K acknowledge")
        assert "on which its prices begin → Requeue it, or acknowledge the failure." in unbroken(pilot)
        await pilot.press("j")
        await says(pilot, "→ Resume the queue with `dura resume`.   Z resume")
        assert line_of(pilot, "→ Resume") == line_of(pilot, "is paused") + 1
        await pilot.press("tab")
        await gone(pilot, "Z resume")


async def test_the_key_of_a_remedy_follows_the_settings_and_works_in_the_overview(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 2)
    async with running(path, clock, settings=Settings(keymap=Keymap({"resume": ["f3"]}))) as pilot:
        await says(pilot, "→ Resume the queue.   f3 resume")
        await pilot.press("j")
        chosen = table(pilot).record.filter
        await pilot.press("f3")
        await says(pilot, f"queue {chosen}", "y resume")
        await pilot.press("y")
        await says(pilot, f"✓ resumed queue {chosen}")


def test_the_keys_and_their_targets_do_not_depend_on_words(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine)
    ask(engine, started(engine, name="ship", params=None), "Ship it?", {"type": "boolean"})
    pause_queues(engine, clock, 2)
    with Monitor(path, clock=clock) as reader:
        snapshot = reader.snapshot(with_verdict(Want()))
    found = problems(snapshot, clock())
    targets = [
        _target(replace(each, advice="x", filter="x", label="x", sentence="x"), snapshot) for each in found
    ]
    assert [each.queue for each in targets] == ["queue00", "queue01", None, None]
    assert (targets[2].many.title, targets[3].name) == ("failed with KeyError", "ship")


async def test_a_long_problem_takes_three_lines_and_hides_no_other_until_enter_shows_the_rest(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = fail(engine, "the supplier has sent no prices, " * 7 + "says Ada")
    for queue in "abc":
        engine.pause_queue(queue)
    async with running(path, clock) as pilot:
        await says(pilot, "import_catalog", "enter more")
        assert line_of(pilot, "queue a") == line_of(pilot, "▲ import_catalog") + 3
        assert (text(pilot).count("is paused"), "Ada" in text(pilot)) == (3, False)
        await pilot.press("enter")
        await says(pilot, "Ada", "enter open")
        await pilot.press("j", "k")
        assert "Ada" not in text(pilot)
        await pilot.press("enter", "enter")
        assert view(pilot).task_id() == task_id
        assert view(pilot).id != "overview"


async def test_requeueing_a_problem_leaves_acknowledged_failures_alone(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    seen = fail(engine)
    async with running(path, clock) as pilot:
        await says(pilot, "K acknowledge")
        await pilot.press("K")
        await says(pilot, "1 task", "y acknowledge")
        await pilot.press("y")
        await says(pilot, "✓ Acknowledged 1 failure.")
    others = [fail(engine), fail(engine)]
    async with running(path, clock) as pilot:
        await says(pilot, "R requeue")
        await pilot.press("R")
        await says(pilot, "2 tasks", *(task_id[-8:] for task_id in others))
        assert seen[-8:] not in in_dialog(pilot)


async def test_a_question_is_answered_from_the_overview(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    ask(engine, started(engine, name="ship", params=None), "Ship it?", {"type": "boolean"})
    async with running(path, clock) as pilot:
        await says(pilot, "no alarm", "i answer")
        await pilot.press("i")
        await says(pilot, "Ship it?")


async def test_a_remedy_for_tasks_that_must_be_chosen_leads_to_their_list(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for error in ("KeyError", "OSError"):
        task = started(engine, name="import_catalog", params=None, max_attempts=1)
        engine.fail_run(run_id=task.run_id, reason={"type": error}, claim_token=task.claim_token)
    clock.advance(2 * 86_400)
    async with running(path, clock) as pilot:
        await says(pilot, "2 tasks failed 2d ago", "enter, then K acknowledge")
        await pilot.press("enter", "R")
        await says(pilot, "failed with", "1 task", "y requeue")


async def test_an_action_that_is_no_remedy_ignores_the_selected_problem(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fail(engine)
    async with running(path, clock) as pilot:
        await says(pilot, "R requeue")
        await pilot.press("e")
        await says(pilot, "Emit an event", "Give the event a name.")


async def test_read_only_mode_has_the_advice_without_a_key(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 1)
    async with running(path, clock, read_only=True) as pilot:
        await says(pilot, "→ Resume the queue.")
        assert "Z resume" not in text(pilot)


async def test_tab_reaches_the_recent_changes_that_have_no_room(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 20)
    async with running(path, clock) as pilot:
        await says(pilot, "tab next table")
        before = text(pilot)
        assert "Recent changes" not in before
        await pilot.press("tab")
        await says(pilot, "job00", "enter history")
        await pilot.press("tab")
        await says(pilot, "─ Recent changes", "was paused by a program")
        await pilot.press("tab")
        await until(pilot, lambda: text(pilot) == before)


async def test_the_last_of_many_problems_has_its_remedy_below_it(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    pause_queues(engine, clock, 20)
    async with running(path, clock) as pilot:
        await pilot.press("G")
        await says(pilot, "↑ 10 more")
        assert line_of(pilot, "→ Resume") == line_of(pilot, f"▲ {table(pilot).record.label}") + 1
        await pilot.click("#problems", offset=(5, 1))
        await until(pilot, lambda: table(pilot).cursor_row == 10)
        assert line_of(pilot, "→ Resume") == line_of(pilot, "Needs attention") + 2


async def test_the_cursor_goes_to_the_first_problem_until_the_user_moves_it(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="job", params=None, queue="other", available_after=timedelta(hours=1))
    async with running(path, clock) as pilot:
        assert table(pilot).id == "names"
        engine.pause_queue("empty")
        await says(pilot, "Z resume")
        fail(engine)
        await says(pilot, "R requeue")
        await pilot.press("j")
        task = started(engine, name="resize", max_attempts=1)
        engine.fail_run(run_id=task.run_id, reason={"type": "OSError"}, claim_token=task.claim_token)
        await says(pilot, "▲ resize")
        assert table(pilot).record.label == "queue empty"


async def test_the_large_chart_needs_45_rows_and_something_to_show(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        for width, height in ((80, 24), (40, 12), (120, 44), (200, 45)):
            await pilot.resize_terminal(width, height)
            await until(pilot, lambda height=height: ("10 minutes ago" in text(pilot)) == (height == 45))
        clock.advance(700)
        await pilot.press("r")
        await gone(pilot, "10 minutes ago")
        await says(pilot, "last 10m: 0 done")


async def test_an_empty_store_says_how_to_begin(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock, size=(120, 50)) as pilot:
        await says(pilot, "There are no tasks yet.", "No worker is running.", "Press o to start a task.")
        assert text(pilot).count("╭") == 1
        await pilot.press("enter", "tab", "j", "5", "1")
        living_pool(engine)
        await says(pilot, "A worker is running.")
        await pilot.press("o")
        assert monitor(pilot).screen is not monitor(pilot).main
        await pilot.press("escape")
        engine.spawn_task(name="mail", params=None)
        await says(pilot, "─ Tasks", "mail  has no worker that knows this task")
        assert "no tasks yet" not in text(pilot)
        assert monitor(pilot).main.focused.id == "problems"


async def test_a_name_without_history_opens_its_tasks_and_escape_leads_back(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="mail", params=None, available_after=timedelta(hours=1))
    async with running(path, clock) as pilot:
        main = monitor(pilot).main
        await until(pilot, lambda: "history" in main.panes.views)
        await pilot.press("enter")
        await until(pilot, lambda: main.shown == "tasks")
        assert "name:mail" in view(pilot).filter_now
        await pilot.press("escape")
        assert main.shown == "overview"
