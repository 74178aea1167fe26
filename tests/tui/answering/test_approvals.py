"""Approvals: which runs wait for people, until when, and answering them."""

import json
from contextlib import suppress

import pytest
from textual.widgets import TextArea

from dura import DurableEngine, WorkflowSuspended
from dura.monitor import Monitor
from dura.monitor.lists.tasks.events_and_approvals import event_kind
from dura.records import Want
from dura_tui.widgets.inputs import harmless
from support.stores.claims import at_once, claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.snapshots.scenes import wait
from tui.support.button import LIT
from tui.support.harness import (
    Screen,
    go_to,
    monitor,
    running,
    runs_shown,
    says,
    text,
    tick,
    until,
)


def editor(pilot: Screen) -> TextArea:
    return monitor(pilot).screen.query_one("#payload", TextArea)


def waiting_runs(pilot: Screen) -> tuple[str, ...]:
    return tuple(filter(None, runs_shown(pilot)))


async def test_events_are_in_the_order_in_which_they_expire(path, engine, clock) -> None:
    waits = {}
    for seconds in (None, 900, 800, 100):
        waits[seconds] = wait(engine, f"approved:{seconds}", seconds)
        clock.advance(1)
    async with running(path, clock) as pilot:
        await pilot.press("4")
        await says(pilot, "1m 39s", "no timeout")
        await until(pilot, lambda: waiting_runs(pilot) == (waits[100], waits[800], waits[900], waits[None]))


async def test_waits_say_what_their_deadline_means(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    open_end, late, soon = (wait(engine, f"approved:{seconds}", seconds) for seconds in (None, 900, 50))
    async with running(path, clock) as pilot:
        await pilot.press("4")
        await until(pilot, lambda: set(waiting_runs(pilot)) == {soon, late, open_end})
        await says(pilot, "50s  times out", "no timeout", "Awaited events 3")
        await tick(pilot, clock, 54)
        await says(pilot, "too late")
        await pilot.press("slash", *"900", "enter")
        await until(pilot, lambda: waiting_runs(pilot) == (late,))
        await pilot.press("escape")
        await until(pilot, lambda: len(waiting_runs(pilot)) == 3)
        await pilot.press("enter")
        await says(pilot, "charge_order", "waits for approved:")


async def test_a_wait_is_answered_with_a_payload_like_the_last_one(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.emit_event(event_name="approved:ord_1", payload={"approved": True, "by": "ann"})
    engine.emit_event(event_name="shipped:ord_1", payload=7)
    run = wait(engine, "approved:ord_2")
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e")
        await says(pilot, "from the event approved:ord_1", '"by": <text>', "Wakes   ")
        await pilot.press("ctrl+t")
        await says(pilot, '"by": "ann"')
        await pilot.press("ctrl+t")
        await until(pilot, lambda: editor(pilot).text == "")
        await pilot.press("7")
        assert editor(pilot).text == "7"
        await pilot.press("ctrl+t", "ctrl+t")
        await says(pilot, '"by": "ann"')
        await pilot.press("ctrl+s", "y")
        await says(pilot, "✓ emitted approved:ord_2: woke 1 task")
        await until(pilot, lambda: run not in runs_shown(pilot))
        assert "waits for an event" not in text(pilot)
    [(payload,)] = rows(path, "SELECT payload FROM events WHERE event_name = 'approved:ord_2'")
    assert json.loads(payload) == {"approved": True, "by": "ann"}


async def test_what_somebody_has_begun_to_write_no_template_replaces(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    run = wait(engine, "approved:ord_2")
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e")
        await says(pilot, "Wakes   ")
        editor(pilot).text = "12"
        engine.set_state(namespace="templates", key="approved", value={"approved": None})
        await says(pilot, "template approved")
        assert editor(pilot).text == "12"
        await pilot.press("ctrl+t")
        await says(pilot, '"approved": <value>')


def test_templates_are_found_by_name_then_by_beginning_then_among_events(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    def found(name: str) -> tuple[str, str, object] | None:
        with Monitor(path, clock=clock) as monitor:
            template = monitor.snapshot(Want(template=name)).template
        return (
            None if template is None else (template.source, template.taken_from, json.loads(template.payload))
        )

    assert found("approved:ord_2") is None
    engine.emit_event(event_name="approved:zzz", payload=1)
    engine.emit_event(event_name="approved:aaa", payload=2)
    assert found("approved:ord_2") == ("event", "approved:aaa", 2)
    assert found("approved:aaa") == ("event", "approved:zzz", 1)
    assert found("approved") is None
    at_once(engine, lambda: [engine.emit_event(event_name=f"other:{n}", payload=n) for n in range(600)])
    assert found("approved:ord_2") == ("event", "approved:zzz", 1)
    for key, value in (("approved", 3), ("approved:", 4), ("approved:ord_2", 5)):
        engine.set_state(namespace="templates", key=key, value=value)
        assert found("approved:ord_2") == ("state", key, value)


def test_the_count_is_that_of_the_list_and_ends_where_it_is_capped(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(20):
        wait(engine, f"{'az'[number % 2]}:{number}", 600 - number)
    run = claim_sleeper(engine)
    with Monitor(path, clock=clock) as monitor:
        snapshot = monitor.snapshot(Want(waiting=True, approvals=500))
        assert (snapshot.waiting, snapshot.waiting_capped, len(snapshot.approvals)) == (20, False, 20)
        assert run not in {row.run_id for row in snapshot.approvals}
        deadlines = [row.timeout_at for row in snapshot.approvals]
        assert deadlines == sorted(deadlines, key=str)
        assert monitor.snapshot().waiting is None
        monkeypatch.setattr("dura.monitor.lists.tasks.events_and_approvals._MAX_READ_ROWS", 5)
        wait(engine, "c:last", 5)
        snapshot = monitor.snapshot(Want(waiting=True, approvals=5))
        assert (snapshot.waiting_capped, "approvals" in snapshot.truncated) == (True, True)
        assert snapshot.approvals[0].event_name == "c:last"


def claim_sleeper(engine: DurableEngine) -> str:
    """A task that sleeps by itself; its run's id."""
    engine.spawn_task(name="nap", params=None)
    task = claim(engine)
    with suppress(WorkflowSuspended):
        engine.sleep(run_id=task.run_id, task_id=task.task_id, step_name="nap", seconds=60)
    return task.run_id


@pytest.mark.parametrize(
    ("name", "start"),
    [("approved:ord_1", "approved:"), ("a:b/c", "a:b/"), ("plain", "plain"), ("a\n:b", "a\n:"), (":x", ":")],
)
def test_events_of_a_kind_begin_alike(name: str, start: str) -> None:
    assert event_kind(name) == start


def test_text_that_a_terminal_could_obey_is_escaped() -> None:
    assert harmless("\t1\r\n2\x1b") == "    1\n2\\u001b"


async def test_the_dialog_fits_where_there_is_little_room(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    run = wait(engine, "approved:ord_2")
    async with running(path, clock, size=(40, 10)) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e")
        await until(pilot, lambda: editor(pilot).has_focus)
        await pilot.press(*"null", "tab", "tab")
        await says(pilot, f"{LIT}Emit", f"{LIT}Emit")
        assert all(len(line) <= 40 for line in text(pilot).splitlines())
