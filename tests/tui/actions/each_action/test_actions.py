"""Every action by its keys on a screen of 80x24: what the screen shows, and what is in the store afterwards."""

import socket

import pytest
from textual.widgets import TextArea

from dura import DurableEngine
from dura_tui.terminal import typeahead
from support.scenarios import stalled
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.harness import (
    EVENT,
    Shop,
    fill,
    go_to,
    gone,
    monitor,
    running,
    says,
    table,
    text,
    type_over,
    until,
    view,
)
from tui.support.keyboard import keys_in
from tui.support.settling import LONGEST
from tui.support.stored import audit, run_of


@pytest.fixture
def shop(engine: DurableEngine) -> Shop:
    return fill(engine)


async def test_emit_previews_the_woken_runs_asks_and_wakes_them(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", f"awaited\0{EVENT}")
        await pilot.press("e")
        await says(
            pilot,
            "Emit an event",
            EVENT,
            "Wakes   ",
            f"charge_order ord_1 {shop.waiting[-8:]}",
            "which times out in 10m",
        )
        editor = pilot.app.focused
        assert isinstance(editor, TextArea)
        editor.text = "[1,\n"
        await says(pilot, "✗ not JSON", "line 2, column 1")
        await pilot.press("ctrl+s")
        assert LIT not in text(pilot)
        await pilot.press("down", "2", "]", "ctrl+s")
        await says(pilot, LIT, "[1,", "2]", "Wakes   ")
        await pilot.press("enter")
        await says(pilot, f"{LIT}Emit")
        await pilot.press("ctrl+o")
        await until(pilot, lambda: "--payload=" in pilot.app.clipboard and "[1, 2]" in pilot.app.clipboard)
        await pilot.press("escape")
        await gone(pilot, LIT)
        assert (pilot.app.focused, editor.text) == (editor, "[1,\n2]")
        assert "Emit an event" in text(pilot)
        assert run_of(path, shop.waiting)["state"] == "sleeping"
        await pilot.press("ctrl+s")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, f"✓ emitted {EVENT}: woke 1 task")
        await until(pilot, lambda: f"event\0{EVENT}" in table(pilot).keys)
    assert run_of(path, shop.waiting)["state"] == "pending"
    [entry] = audit(path)
    assert (entry["action"], entry["target"]) == ("emit", EVENT)
    assert "@" in str(entry["actor"])


async def test_emit_completes_names_that_runs_wait_for(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "8", "event\0catalog.ready")
        await pilot.press("e")
        await says(pilot, "! Already emitted", "Only the first emit counts")
        await pilot.press("shift+tab")
        await type_over(pilot, "appr")
        await says(pilot, "Awaited", "↑↓ choose", EVENT)
        await pilot.press("down")
        await says(pilot, "Wakes   ")
        await type_over(pilot, "nobody:waits")
        await says(pilot, "No task is waiting for this event.")
        await pilot.press("escape")
        await gone(pilot, "Emit an event")
    assert audit(path) == []


async def test_extending_the_leases_of_dead_workers_warns(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    runs = []
    for worker in (f"{socket.gethostname()}:{2**30}:1", "w1"):
        engine.spawn_task(name="resize", params=None)
        runs.append(claim(engine, worker_id=worker, timeout_secs=60 + len(runs)).run_id)
    async with running(path, clock) as pilot:
        await go_to(pilot, "3", runs[0])
        await pilot.press("x", "enter", "y")
        await says(pilot, "✓ extended the lease", "! the worker of resize", "has died")
        for run in runs:
            await go_to(pilot, "3", run)
            await pilot.press("space")
        await pilot.press("x")
        await says(pilot, "Gives 2 tasks")
        await pilot.press("y")
        await says(pilot, "Extended 2 leases, 1 with a warning.", "warning for 1: the worker of … has died")


async def test_extend_adds_to_what_is_left(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    before = str(run_of(path, shop.running)["claim_expires_at"])
    async with running(path, clock) as pilot:
        await go_to(pilot, "3", str(run_of(path, shop.running)["run_id"]))
        await says(pilot, "1m 00s")
        await pilot.press("x")
        await says(pilot, "Extend the lease", "resize_image")
        await type_over(pilot, "-3")
        await says(pilot, "✗ seconds or a duration")
        await type_over(pilot, "2min")
        await pilot.press("enter", "y")
        await says(pilot, "✓ extended the lease of resize_image", "3m 00s")
    assert before == "2026-01-01T00:01:00.000000+00:00"
    assert run_of(path, shop.running)["claim_expires_at"] == "2026-01-01T00:03:00.000000+00:00"
    assert [entry["action"] for entry in audit(path)] == ["extend"]


async def test_an_expired_lease_is_extended_from_now(path, shop, clock):
    clock.advance(90)
    async with running(path, clock) as pilot:
        await go_to(pilot, "3", str(run_of(path, shop.running)["run_id"]))
        await pilot.press("x", "y")
        await says(pilot, "✓ extended")
    assert run_of(path, shop.running)["claim_expires_at"] == "2026-01-01T00:03:30.000000+00:00"


@pytest.mark.parametrize(
    ("downs", "kept", "forecast"),
    [
        (0, ["load", "parse"], "keeping the finished steps 'load' and 'parse'"),
        (3, [], "It will start from the beginning"),
    ],
)
async def test_requeue_offers_which_steps_to_keep(
    downs: int,
    kept: list[str],
    forecast: str,
    path: Address,
    shop: Shop,
    engine: DurableEngine,
    clock: ManualClock,
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("R")
        await says(pilot, "Requeue import_catalog", "Requeues 1 task", "↑↓ choose")
        await pilot.press(*["down"] * downs)
        await says(pilot, forecast)
        await pilot.press(*["2"] * (downs == 3), "enter")
        await says(pilot, LIT, forecast)
        await pilot.press("r", *"fixed", "enter", "y")
        await says(pilot, "✓ requeued import_catalog", "it is ready", "○ ready")
    assert (run_of(path, shop.failed)["state"], run_of(path, shop.failed)["attempt"]) == ("pending", 2)
    found = rows(path, "SELECT checkpoint_name FROM checkpoints WHERE task_id = ? ORDER BY 1", shop.failed)
    assert [name for (name,) in found] == kept
    assert [entry["reason"] for entry in audit(path)] == ["fixed"]


async def test_requeue_says_that_a_task_goes_on_undoing(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = stalled.abandoned(engine, clock.advance)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await says(pilot, "will run the undo steps")
        await pilot.press("y")
        await says(pilot, "✓ requeued", "may run an undo step while a call of step 'ship'")


async def test_cancel_is_left_with_escape_or_n_and_confirmed_with_y_after_a_reason(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", str(run_of(path, shop.waiting)["run_id"]))
        for leave in ("escape", "n"):
            await pilot.press("c")
            await says(pilot, "Cancel charge_order ord_1?", shop.waiting)
            await pilot.press(leave)
            await gone(pilot, "Cancel charge_order ord_1?")
        assert run_of(path, shop.waiting)["state"] == "sleeping"
        await pilot.press("c", "r", *"yesterday", "enter")
        await says(pilot, f"{LIT}Cancel the task", "esc edit")
        await pilot.press("y")
        await says(pilot, "✓ cancelled charge_order")
    assert run_of(path, shop.waiting)["state"] == "cancelled"
    assert [entry["reason"] for entry in audit(path)] == ["yesterday"]


@pytest.mark.sqlite
@pytest.mark.parametrize("typed", ["yesterday", "no, 4 ?"])
async def test_a_text_that_closes_a_question_runs_no_command_of_the_view_behind(
    typed: str,
    path: Address,
    shop: Shop,
    engine: DurableEngine,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", str(run_of(path, shop.waiting)["run_id"]))
        await pilot.press("c")
        await says(pilot, "Cancel charge_order ord_1?")
        monkeypatch.setattr(typeahead, "_TEXT_SECONDS", LONGEST)
        await pilot.press(typed[0])
        await gone(pilot, "Cancel charge_order ord_1?")
        # `press` would wait for the `e`, which waits for the rest of a word.
        pilot.app.post_message(*keys_in(typed[1].encode()))
        await pilot.press(*typed[2:], "q", "4")
        assert len(pilot.app.screen_stack) == 1
        assert view(pilot).id == "sleeping"
        # After a pause, keys are keys again.
        monkeypatch.setattr(typeahead, "_TEXT_SECONDS", 0.0)
        await pilot.press("5")
        await until(pilot, lambda: view(pilot).id == "tasks")


async def test_an_action_that_does_not_fit_is_not_begun(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.completed)
        for key, words in (
            ("x", "only a running task has a lease"),
            ("R", "a task can be requeued only if it has failed"),
            ("c", "only a task that has not ended can be cancelled"),
            ("w", "only a sleeping task can be woken"),
        ):
            await pilot.press(key)
            await says(pilot, words)
            assert len(pilot.app.screen_stack) == 1
        await go_to(pilot, "4", str(run_of(path, shop.waiting)["run_id"]))
        await pilot.press("w")
        await says(pilot, "emit its event")
    assert audit(path) == []


async def test_an_action_on_a_claim_that_moved_on_is_refused_with_the_present_state(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    """The screen is frozen, the run is reclaimed by another worker, and the key comes late."""
    run_id = str(run_of(path, shop.running)["run_id"])
    async with running(path, clock) as pilot:
        await go_to(pilot, "3", run_id)
        await pilot.press("p")
        await says(pilot, "‖ frozen")
        clock.advance(61)
        engine.cancel_task(shop.pending)
        assert claim(engine, worker_id="web2:1:1").run_id == run_id
        await pilot.press("x")
        await says(pilot, "Extend the lease")
        await pilot.press("enter", "y")
        await says(pilot, "✗ extend lease refused: the task has changed")
    assert run_of(path, shop.running)["state"] == "running"
    assert audit(path) == []


async def test_a_key_meets_the_row_that_has_just_left_never_its_neighbour(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    first, second = (str(run_of(path, task)["run_id"]) for task in (shop.backed_off, shop.delayed))
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", first)
        engine.cancel_task(shop.backed_off)
        await until(pilot, lambda: table(pilot).ghost == first)
        assert table(pilot).key == first
        await pilot.press("w")
        await says(pilot, "has left the list; was ◐ sleeping")
        await pilot.press("y")
        await says(pilot, "✗ wake refused", "cancelled")
        await pilot.press("escape")
        assert run_of(path, shop.delayed)["state"] == "sleeping"
        clock.advance(6)
        monitor(pilot).tick()
        await until(pilot, lambda: first not in table(pilot).keys)
        assert table(pilot).key == second


async def test_the_finder_runs_the_same_actions(
    path: Address, shop: Shop, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", str(run_of(path, shop.backed_off)["run_id"]))
        await pilot.press("ctrl+p")
        await pilot.press(*"wake")
        await says(pilot, "wake a task that is delayed")
        await pilot.press("enter")
        await says(pilot, "Wake sync_crm")
        await pilot.press("y")
        await says(pilot, "✓ woke sync_crm")
    assert run_of(path, shop.backed_off)["state"] == "pending"


async def test_a_task_that_pauses_before_a_retry_is_requeued(
    path: Address, shop: Shop, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.backed_off)
        await pilot.press("R")
        await says(pilot, "The task retries now", "repeats no finished step", f"{LIT}Requeue")
        assert "↑↓ choose" not in text(pilot)
        await pilot.press("y")
        await says(pilot, "✓ requeued sync_crm")
    assert run_of(path, shop.backed_off)["state"] == "pending"
