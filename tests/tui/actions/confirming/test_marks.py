"""Actions on marked rows, or on everything that matches the filter. Tasks that have moved on are skipped and reported."""

from datetime import timedelta

import pytest

from dura import Dura, DurableEngine, Monitor
from dura.records import Condition, TaskQuery, Want
from dura_tui.actions.registry import ACTIONS
from dura_tui.views import build_selection
from monitor.lists.monitored import park
from support.processes.slow_reads import limit_parts_to
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.harness import (
    EVENT,
    Screen,
    fill,
    go_to,
    gone,
    monitor,
    running,
    says,
    table,
    text,
    tick,
    until,
)
from tui.support.stored import audit, run_of

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.fixture
def many(engine: DurableEngine) -> list[str]:
    """Delayed tasks, the first two of another name; their ids."""
    names = ["sync", "sync", *["remind"] * 4]
    return [
        engine.spawn_task(name=name, params=None, available_after=timedelta(seconds=60 + n)).task_id
        for n, name in enumerate(names)
    ]


@pytest.fixture
def unalike(engine: DurableEngine) -> list[str]:
    """The same, but each name has a number, so that Sleeping folds no rows."""
    names = ["sync", "sync", *["remind"] * 4]
    return [
        engine.spawn_task(name=f"{name}{n}", params=None, available_after=timedelta(seconds=60 + n)).task_id
        for n, name in enumerate(names)
    ]


def states(path: Address) -> dict[str, str]:
    return dict(rows(path, "SELECT task_id, state FROM tasks"))


def run_ids(path: Address, tasks: list[str]) -> list[str]:
    return [str(run_of(path, task)["run_id"]) for task in tasks]


def stars(pilot: Screen) -> int:
    """Rows that carry the sign of a mark."""
    return sum(line.startswith("*") for line in text(pilot).splitlines()[3:-2])


async def confirm(pilot: Screen, number: str) -> None:
    await says(pilot, f"Type {number} to" if number else "tab next field")
    await pilot.press(*number, "y")
    await until(pilot, lambda: len(pilot.app.screen_stack) == 1)


async def test_marked_rows_are_acted_upon_and_no_others(
    path: Address, unalike: list[str], clock: ManualClock
) -> None:
    runs = run_ids(path, unalike)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", runs[0])
        await pilot.press("space", "j", "space")
        await says(pilot, "* 2 marked", "u unmark")
        assert stars(pilot) == 2
        await pilot.press("c")
        await says(pilot, "2 marked waits", "Type 2 to continue", "sync", "remind")
        await pilot.press("ctrl+o")
        await until(pilot, lambda: sum(run in pilot.app.clipboard for run in runs) == 2)
        await confirm(pilot, "2")
        await gone(pilot, "* 2 marked")
        await says(pilot, "✓ Cancelled 2 tasks.")
    assert [task for task, state in states(path).items() if state == "cancelled"] == [unalike[0], unalike[2]]
    assert {entry["action"] for entry in audit(path)} == {"cancel"}


async def test_a_range_is_marked_from_the_last_mark_and_taken_away_again(
    path: Address, unalike: list[str], clock: ManualClock
) -> None:
    runs = run_ids(path, unalike)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", runs[1])
        await pilot.press("space", "j", "j", "V")
        await says(pilot, "* 4 marked")
        assert stars(pilot) == 4
        await pilot.press("k", "space")
        await says(pilot, "* 3 marked")
        await pilot.press("u")
        await gone(pilot, " marked")
        assert stars(pilot) == 0
        await pilot.press("space", "escape")
        await gone(pilot, " marked")
        assert monitor(pilot).main.shown == "sleeping"
        await pilot.press("V")
        await says(pilot, "* 1 marked")


async def test_marked_rows_that_moved_on_are_left_out_and_told_and_the_number_is_of_the_rest(
    path: Address, unalike: list[str], engine: DurableEngine, clock: ManualClock
) -> None:
    runs = run_ids(path, unalike)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", runs[0])
        await pilot.press("space", "space", "space")
        await says(pilot, "* 3 marked")
        engine.wake_task(unalike[0])
        engine.cancel_task(unalike[1])
        engine.requeue_task(unalike[1])
        await says(pilot, "* 3 marked, 2 of them not listed here")
        await pilot.press("w")
        await says(pilot, " 1 task", "left out (changed meanwhile)", "1 ready")
        await confirm(pilot, "")
    assert {task for task, state in states(path).items() if state == "sleeping"} == {unalike[1], *unalike[3:]}
    assert [entry["target"] for entry in audit(path)] == [unalike[2]]


async def test_what_moves_on_while_the_dialog_is_open_is_skipped_with_its_present_state(
    path: Address, unalike: list[str], engine: DurableEngine, clock: ManualClock
) -> None:
    runs = run_ids(path, unalike)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", runs[0])
        await pilot.press("space", "space", "w")
        await says(pilot, "Type 2 to continue")
        engine.cancel_task(unalike[0])
        await pilot.press(*"99", "enter")
        await says(pilot, "✗ You typed 99; type 2 to continue.")
        await pilot.press("backspace")
        await gone(pilot, "You typed")
        await pilot.press("backspace", "2", "enter", "enter")
        assert states(path)[unalike[1]] == "sleeping", "Enter does not confirm, also after the number"
        await pilot.press("y")
        await says(
            pilot,
            "Woke 1 task, skipped 1 (changed meanwhile).",
            "skipped 1: cannot wake the task:",
            "cancelled, not sleeping",
            "sync0 ",
        )
        await pilot.press("escape")
    assert states(path)[unalike[1]] == "pending"


async def test_all_that_match_are_all_pages_of_the_filter_and_no_more(
    path: Address, many: list[str], clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(build_selection, "PAGE", 2)
    monkeypatch.setattr("dura_tui.views.simple_lists.PAGE", 2)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", many[-1])
        await pilot.press("slash", *"name:remind", "enter")
        await says(pilot, "1 to 2 of 4")
        await pilot.press("asterisk")
        await says(pilot, "* all tasks that match name:remind")
        assert stars(pilot) == table(pilot).row_count
        await pilot.press("u", "space", "n")
        await says(pilot, "3 to 4 of 4", "* 1 marked, 1 of them not listed here")
        assert stars(pilot) == 0
        await pilot.press("asterisk")
        await says(pilot, "* all tasks that match name:remind")
        await pilot.press("c")
        await says(pilot, "all tasks that match name:remind", "Type 4 to continue")
        await confirm(pilot, "4")
    assert {task for task, state in states(path).items() if state == "cancelled"} == set(many[2:])


async def test_all_that_match_are_found_also_if_the_list_has_no_time_to_read_them(
    path: Address, many: list[str], clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", many[-1])
        await pilot.press("slash", *"name:remind", "enter")
        await says(pilot, "1 to 4 of 4")
        await pilot.press("asterisk")
        await says(pilot, "* all tasks that match name:remind")
        await until(pilot, lambda: monitor(pilot).has_data)
        monitor(pilot).store.freeze(True)
        limit_parts_to(monkeypatch, -1)
        await pilot.press("c")
        await says(pilot, "Type 4 to continue")
        await confirm(pilot, "4")
    assert {task for task, state in states(path).items() if state == "cancelled"} == set(many[2:])


async def test_the_dialog_for_one_task_of_a_filtered_list_offers_all_that_match(
    path: Address, many: list[str], clock: ManualClock
) -> None:
    async with running(path, clock, size=(160, 24)) as pilot:
        await go_to(pilot, "5", many[-1])
        assert "* mark all" in text(pilot)
        await pilot.press("c")
        await says(pilot, "Cancel remind?")
        assert "* for" not in text(pilot)
        await pilot.press("escape", "slash", *"name:remind", "enter")
        await says(pilot, "1 to 4 of 4", "* all 4 that match")
        await pilot.press("c")
        await says(pilot, "* for all tasks that match name:remind", "* all 4")
        await pilot.press("asterisk")
        await says(pilot, "Type 4 to continue")
        await pilot.press("escape")
        await says(pilot, "Cancel remind?")
        assert "cancelled" not in states(path).values()
        await pilot.press("asterisk")
        await confirm(pilot, "4")
    assert {task for task, state in states(path).items() if state == "cancelled"} == set(many[2:])


async def test_another_filter_begins_without_marks(
    path: Address, many: list[str], clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", many[0])
        await pilot.press("space")
        await says(pilot, "* 1 marked")
        await pilot.press("slash", *"name:remind", "enter")
        await gone(pilot, " marked")
        await pilot.press("asterisk", "escape")
        await gone(pilot, "* all tasks")
        assert stars(pilot) == 0


async def test_what_the_action_does_not_fit_is_left_out_before_it_is_counted(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("asterisk", "R")
        await says(pilot, "Type 2 to continue", "left out (action does not apply): 3 sleeping")
        await pilot.press("escape", "x")
        await says(pilot, " 1 task", "left out")
        await pilot.press("escape")


@pytest.mark.parametrize("view", ["5", "6"])
async def test_a_requeue_of_many_leaves_out_the_tasks_whose_keys_have_passed_on(
    path: Address, engine: DurableEngine, clock: ManualClock, view: str
) -> None:
    app = Dura(path)
    app.use(engine)

    @app.task
    def push() -> None: ...

    ids = []
    for key in "aaab":
        ids.append(push.options(key=key, new_if_ended=True).spawn().task_id)
        engine.fail_run(run_id=claim(engine).run_id, reason={"type": "Down"}, retryable=False)
    async with running(path, clock) as pilot:
        await go_to(pilot, view, ids[0] if view == "5" else "Down")
        await pilot.press("asterisk", "R")
        await says(pilot, "Requeues 2 tasks", "2 whose job was started again")
        await confirm(pilot, "")
    assert [engine.get_task(each).state for each in ids] == ["failed", "failed", "pending", "pending"]


async def test_a_requeue_of_many_warns_of_the_cancelled_tasks(path, engine, many, clock):
    for task_id in many[:2]:
        engine.cancel_task(task_id)
    engine.fail_run(run_id=started(engine).run_id, reason={"type": "Down"}, retryable=False)
    async with running(path, clock) as pilot:
        await pilot.press("5", "asterisk", "R")
        await says(pilot, "Type 3 to continue", "! This includes 2 cancelled tasks.")


@pytest.mark.parametrize("count", [None, build_selection.MAX_SELECTED_ROWS + 1])
def test_the_completed_tasks_of_a_long_list_are_not_read(path, engine, clock, count):
    shop = fill(engine)
    selection = build_selection.all_tasks(TaskQuery(), "all tasks", count)
    with Monitor(path, clock=clock) as reader:
        snapshot = reader.snapshot(selection.reads(Want(complete=True), None))
    assert {task.task_id for task in snapshot.tasks.tasks} == set(states(path)) - {shop.completed}


@pytest.mark.parametrize(
    ("view", "keys", "noun"), [(["8"], "xRKcwMXD", "events"), (["7", "tab"], "xRKcwMXe", "keys")]
)
async def test_marked_events_and_keys_refuse_the_actions_of_other_rows(path, engine, clock, view, keys, noun):
    fill(engine)
    labels = {action.hotkey: action.label for action in ACTIONS.values()}
    async with running(path, clock) as pilot:
        await pilot.press(*view)
        for mark in ("asterisk", "space"):
            await pilot.press(mark)
            for key in keys:
                await pilot.press(key)
                assert f"{labels[key]} does not apply to {noun}" in text(pilot)
            await pilot.press("u")


async def test_a_marked_run_below_its_event_is_cancelled_as_a_task(path, engine, clock):
    other = started(engine)
    park(engine, other, EVENT, step="ok")
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", *run_ids(path, [shop.waiting]))
        await pilot.press("space", "c")
        await says(pilot, "1 marked wait", " 1 task")
        await confirm(pilot, "")
    assert states(path)[shop.waiting] == "cancelled"


async def test_a_dialog_about_none_offers_only_to_leave(
    path: Address, many: list[str], clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", many[0])
        await pilot.press("asterisk", "R")
        await says(pilot, "This action applies to nothing in the selection.", "esc close")
        for word in ("keep every finished step", "to continue", "y  Requeue"):
            assert word not in text(pilot)
        await pilot.press("7", "enter")
        await says(pilot, "There is nothing to do.")
        await pilot.press("escape")
        await until(pilot, lambda: len(pilot.app.screen_stack) == 1)


async def test_waiting_runs_are_answered_together(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", str(run_of(path, shop.waiting)["run_id"]))
        await pilot.press("space", "e")
        await says(pilot, "Payload of each", "Emits 1 event")
        await pilot.press("enter")
        await confirm(pilot, "")
    assert rows(path, "SELECT payload FROM events WHERE event_name = ?", EVENT) == [("null",)]
    assert run_of(path, shop.waiting)["state"] == "pending"


async def test_marks_are_offered_where_something_can_be_done_and_nowhere_else(
    path: Address, unalike: list[str], clock: ManualClock
) -> None:
    async with running(path, clock, read_only=True) as pilot:
        for number in "19a":
            await pilot.press(number, "space", "asterisk", "V")
            await pilot.pause()
            assert " marked" not in text(pilot)
        await go_to(pilot, "4", run_ids(path, unalike)[0])
        await pilot.press("space", "w")
        await says(pilot, "✗ wake is refused: read-only")
        await tick(pilot, clock, 13)
        await pilot.press("asterisk", "c")
        await says(pilot, "✗ cancel is refused: read-only")


async def test_groups_of_failures_are_requeued_together(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for kind in ("A", "B", "B", "C"):
        engine.spawn_task(name="sync", params=None, max_attempts=1)
        task = claim(engine)
        engine.checkpoint(task_id=task.task_id, step_name=f"s{kind}", fn=lambda: 1, owner_run_id=task.run_id)
        engine.fail_run(run_id=task.run_id, reason={"type": kind}, claim_token=task.claim_token)
    async with running(path, clock) as pilot:
        await go_to(pilot, "6", "B")
        await pilot.press("space", "space", "R")
        await says(pilot, "2 marked groups", "Requeues 3 tasks")
        await pilot.press("down")
        await says(pilot, "Rerun from sB (only 2 of 3)")
        await pilot.press("up")
        await confirm(pilot, "")
        await until(pilot, lambda: "⁶Failures 1" in text(pilot))
        await pilot.press("asterisk", "R")
        await says(pilot, "all failed tasks", " 1 task")
        await pilot.press("escape")
    assert sorted(states(path).values()) == ["failed", "pending", "pending", "pending"]


@pytest.mark.parametrize("view", ["4", "5"])
async def test_a_row_that_is_taken_out_of_all_is_spared(path, unalike, engine, clock, view):
    runs = run_ids(path, unalike)
    async with running(path, clock) as pilot:
        await go_to(pilot, view, runs[2] if view == "4" else unalike[2])
        await pilot.press("asterisk", "space")
        await says(pilot, ", except 1 ")
        assert stars(pilot) == 5
        if view == "5":
            engine.cancel_task(unalike[2])
            engine.requeue_task(unalike[2])
        await pilot.press("c")
        await says(pilot, "Type 5 to continue")
        await pilot.press("ctrl+o")
        await until(pilot, lambda: sum(run in pilot.app.clipboard for run in runs) == 5)
        assert run_ids(path, unalike)[2] not in pilot.app.clipboard
        await confirm(pilot, "5")
    assert [task for task, state in states(path).items() if state != "cancelled"] == [unalike[2]]


async def test_a_range_adds_to_all_that_match_and_space_marks_a_row_again(path, unalike, clock):
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run_ids(path, unalike)[0])
        await pilot.press("asterisk", "V", "space", "space")
        await says(pilot, "* all waits, except 2 rows")
        await pilot.press("k", "k", "V")
        await says(pilot, "* all waits, except 1 row")
        await pilot.press("j", "space")
        await says(pilot, "* all waits: 6")


async def test_a_key_that_is_taken_out_of_all_is_not_deleted(path, engine, clock):
    for key in "abc":
        engine.set_state(namespace="shop", key=key, value=1)
    async with running(path, clock) as pilot:
        await pilot.press("7")
        await says(pilot, "shop: 3 keys")
        await until(pilot, lambda: monitor(pilot).main.view.table.row_count == 3)
        await pilot.press("enter", "asterisk", "space", "D")
        await says(pilot, "all keys of shop, except 1 row")
        await confirm(pilot, "2")
    assert [engine.get_state(namespace="shop", key=key) for key in "abc"] == [1, None, None]


async def test_an_unmarked_group_is_spared_even_if_nothing_else_is_left(path, engine, clock):
    ids = []
    for kind in "AAB":
        ids.append(engine.spawn_task(name="sync", params=None, max_attempts=1).task_id)
        engine.fail_run(run_id=claim(engine).run_id, reason={"type": kind})
    async with running(path, clock) as pilot:
        await go_to(pilot, "6", "A")
        await pilot.press("asterisk", "space", "space", "R")
        await says(pilot, "✗ requeue applies to none of the marked rows")
        await pilot.press("space", "R")
        await says(pilot, "all failed tasks, except 1 row", " 1 task")
        await confirm(pilot, "")
    assert [engine.get_task(each).state for each in ids] == ["failed", "failed", "pending"]


async def test_an_order_that_lists_other_states_does_not_widen_all_that_match(path, many, engine, clock):
    done = engine.spawn_task(name="job", params=None).task_id
    engine.complete_run(run_id=claim(engine).run_id, result=None)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", done)
        view = monitor(pilot).main.view
        view.set_sort("took")
        await until(pilot, lambda: table(pilot).row_count == 1)
        await pilot.press("asterisk", "S")
        await says(pilot, "* all tasks")
        view.set_sort("")
        await until(pilot, lambda: table(pilot).row_count == 7)
        assert view.marked() is None


@pytest.mark.parametrize("moves", ["", "j"], ids=["event", "waiting run"])
async def test_an_event_is_taken_out_of_all_by_any_of_its_rows(path, engine, clock, moves):
    for _ in range(2):
        task = started(engine)
        park(engine, task, EVENT, 60, step="ask")
    async with running(path, clock) as pilot:
        await pilot.press("8")
        await says(pilot, EVENT)
        await pilot.press("asterisk", *moves, "space", "e")
        await says(
            pilot, "all awaited events, except 1 row", "This action applies to nothing in the selection."
        )


def test_all_that_match_are_not_taken_from_a_snapshot_that_was_read_for_something_else(path, many):
    query = TaskQuery(where=(Condition(field="name", values=("sync",)),))
    selection = build_selection.all_tasks(query, "all tasks that match name:sync", None)
    with Monitor(path) as reader:
        for other in (Want(), Want(tasks=TaskQuery(), complete=True)):
            assert selection.finds(reader.snapshot(other), None) is None
        found = selection.finds(reader.snapshot(selection.reads(Want(complete=True), None)), None)
    assert {target.task_id for target in found.targets} == set(many[:2])


async def test_an_action_on_marked_rows_does_not_offer_all_that_match_and_clears_the_marks(path, many, clock):
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", many[-1])
        monitor(pilot).main.view.set_filter("name:remind")
        await says(pilot, "1 to 4 of 4")
        await pilot.press("space", "space", "c")
        await says(pilot, "Type 2 to continue")
        assert "* for" not in text(pilot)
        await confirm(pilot, "2")
        await until(pilot, lambda: not table(pilot).marks)
    assert list(states(path).values()).count("cancelled") == 2
