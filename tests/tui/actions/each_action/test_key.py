"""A state key that a program keeps changing can be edited and deleted, and no typed text is lost."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Any

import pytest
from textual.widgets import Input, TextArea

from dura import DurableEngine
from dura.base.store_address import is_server
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.harness import Screen, caught_up, fill, go_to, monitor, running, says, table, text, until
from tui.support.stored import audit, run_of

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.fixture
def cursor(engine: DurableEngine, clock: ManualClock) -> dict[str, Any]:
    value = {"page": 1, "paused": False}
    engine.set_state(namespace="feeds", key="cursor", value=value)
    clock.advance(1)
    return value


def write(engine: DurableEngine, clock: ManualClock, page: int) -> None:
    clock.advance(0.001)
    engine.set_state(namespace="feeds", key="cursor", value={"page": page, "paused": False})


@pytest.fixture
def poller(engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]) -> Iterator[Event]:
    """Writes the key all the time, until it is set."""
    stop = Event()

    def poll() -> None:
        page = 1
        while not stop.wait(0.001):  # Without a pause, the monitor would hardly get the interpreter.
            page += 1
            write(engine, clock, page)
        engine.close()

    thread = Thread(target=poll)
    thread.start()
    yield stop
    stop.set()
    thread.join()


async def edit(pilot: Screen, *, put: str, over: str = "") -> TextArea:
    """Type a value for the key, or over a part of it, up to the question."""
    await go_to(pilot, "7", "namespace\0feeds")
    await pilot.press("enter")
    await until(pilot, lambda: table(pilot).key == "cursor")
    await pilot.press("E")
    editor = pilot.app.screen.query_one("#value", TextArea)
    # The dialog names the value before it has read it for the editor.
    await until(pilot, lambda: not editor.read_only)
    editor.text = editor.text.replace(over, put) if over else put
    await pilot.press("ctrl+s")
    await says(pilot, LIT)
    return editor


async def test_what_others_change_meanwhile_in_an_object_is_shown_and_kept(
    path: Address, engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]
) -> None:
    async with running(path, clock) as pilot:
        editor = await edit(pilot, over="false", put="true")
        write(engine, clock, 7)
        await says(pilot, 'holds   {"page": 7', "changed while you were editing: page 1 → 7")
        await says(pilot, 'becomes {"page": 7, "paused": true}')
        await pilot.press("escape")
        assert '"page": 1,' in editor.text
        assert '"paused": true' in editor.text
        await pilot.press("ctrl+s", "y")
        await says(pilot, "✓ set feeds/cursor")
        assert engine.get_state(namespace="feeds", key="cursor") == {"page": 7, "paused": True}


@pytest.mark.usefixtures("poller")
async def test_an_edit_is_never_refused_however_often_the_key_is_written(
    path: Address, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await edit(pilot, put='{"page": "mine"}')
        await pilot.press("y")
        await says(pilot, "✓ set feeds/cursor")
    assert [entry["after"] for entry in audit(path)] == ['{"page": "mine"}']


async def test_an_edit_loses_no_write_of_others(
    path: Address, engine: DurableEngine, poller: Event, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await edit(pilot, over="false", put='true, "by": "ann"')
        await pilot.press("y")
        await says(pilot, "✓ set feeds/cursor")
        poller.set()
    [entry] = audit(path)
    assert entry["after"] == str(entry["before"]).replace("false", "true")[:-1] + ', "by": "ann"}'


async def test_an_edit_keeps_a_write_that_the_screen_has_not_shown_yet(
    path: Address, engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]
) -> None:
    async with running(path, clock) as pilot:
        await edit(pilot, over="false", put="true")
        write(engine, clock, 7)
        await says(pilot, 'becomes {"page": 7, "paused": true}')
        monitor(pilot).store.freeze(True)
        await caught_up(pilot)
        write(engine, clock, 8)
        await pilot.press("y")
        await says(pilot, "✓ set feeds/cursor")
    assert engine.get_state(namespace="feeds", key="cursor") == {"page": 8, "paused": True}


async def test_a_number_is_replaced_by_what_was_typed_even_if_it_was_that_before(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.set_state(namespace="feeds", key="cursor", value=100)
    async with running(path, clock) as pilot:
        await edit(pilot, put="100")
        clock.advance(1)
        engine.set_state(namespace="feeds", key="cursor", value=150)
        await says(pilot, "100 → 150", "becomes 100")
        await pilot.press("y")
        await says(pilot, "✓ set feeds/cursor")
    assert engine.get_state(namespace="feeds", key="cursor") == 100


async def test_values_are_selected_one_after_the_other_and_enter_goes_on(
    path: Address, engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "7", "namespace\0feeds")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).key == "cursor")
        await pilot.press("E")
        await says(pilot, "written 1s ago")
        await pilot.press("7", "down", *"true", "enter")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, "✓ set feeds/cursor")
    assert engine.get_state(namespace="feeds", key="cursor") == {"page": 7, "paused": True}


async def test_a_refused_deletion_shows_what_is_there_now_and_the_next_key_is_about_that(
    path: Address, engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "7", "namespace\0feeds")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).key == "cursor")
        await pilot.press("D")
        await says(pilot, 'holds   {"page": 1')
        # Frozen, the screen is late, as on a bad line.
        monitor(pilot).store.freeze(True)
        await caught_up(pilot)
        assert 'holds   {"page": 1' in text(pilot)
        write(engine, clock, 8)
        await pilot.press("y")
        await says(pilot, "✗ delete key refused", 'holds   {"page": 8')
        assert engine.get_state(namespace="feeds", key="cursor")["page"] == 8
        await pilot.press("y")
        await says(pilot, "✓ deleted feeds/cursor")


async def test_a_key_is_deleted_as_it_is_now(
    path: Address, engine: DurableEngine, clock: ManualClock, cursor: dict[str, Any]
) -> None:
    async with running(path, clock) as pilot:
        await go_to(pilot, "7", "namespace\0feeds")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).key == "cursor")
        await pilot.press("D")
        await says(pilot, "Delete this key?", 'holds   {"page": 1')
        write(engine, clock, 9)
        await says(pilot, 'holds   {"page": 9')
        await pilot.press("y")
        await says(pilot, "✓ deleted feeds/cursor")
    assert engine.get_state(namespace="feeds", key="cursor") is None


# --- other dialogs ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["emit", "requeue", "cancel", "extend", "cleanup", "many"])
async def test_what_was_typed_outlasts_a_refusal(
    name: str, path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    """The store refuses every write for a while: what was typed stays, and the same keys do it afterwards."""
    shop = fill(engine)
    task = {"emit": shop.waiting, "requeue": shop.failed, "cancel": shop.pending, "extend": shop.running}
    clock.advance(120)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task.get(name, shop.failed))
        if name == "many":
            await pilot.press("space")
        monitor(pilot).main.action_act("requeue" if name == "many" else name)
        await until(pilot, lambda: len(pilot.app.screen_stack) == 2)
        if name == "emit":
            await says(pilot, "Wakes   ")
            await pilot.press(*'"yes"', "ctrl+s")
        elif name == "requeue":
            await says(pilot, "keeping the finished")
            await pilot.press("enter")
        elif name == "cleanup":
            monitor(pilot).screen.query_one("#age", Input).value = "1m"
            await says(pilot, "Removes 3 tasks")
        if name == "many":
            await says(pilot, "1 task")
        monitor(pilot).screen.query_one("#reason", Input).value = "because of the bank"
        with _closed(path):
            await _confirm(pilot, name)
            await says(pilot, "closed")
        if name in ("cleanup", "many"):
            await says(pilot, "esc close")
            await pilot.press("escape")
        assert monitor(pilot).screen.query_one("#reason", Input).value == "because of the bank"
        if name == "cleanup":
            monitor(pilot).screen.query_one("#count", Input).value = ""
            await says(pilot, "Removes 3 tasks")
        await _confirm(pilot, name)
        await until(pilot, lambda: [entry["reason"] for entry in audit(path)] == ["because of the bank"])
    if name in ("requeue", "many"):
        assert run_of(path, shop.failed)["attempt"] == 2


@contextmanager
def _closed(path: Address) -> Iterator[None]:
    """The store refuses new audit entries inside the block."""
    close = "CREATE TRIGGER no BEFORE INSERT ON dura_audit BEGIN SELECT RAISE(ABORT, 'closed'); END"
    reopen = "DROP TRIGGER no"
    if is_server(str(path)):
        close = "ALTER TABLE dura_audit ADD CONSTRAINT closed CHECK (FALSE) NOT VALID"
        reopen = "ALTER TABLE dura_audit DROP CONSTRAINT closed"
    rows(path, close)
    try:
        yield
    finally:
        rows(path, reopen)


async def _confirm(pilot: Screen, name: str) -> None:
    if name == "cleanup":
        monitor(pilot).screen.query_one("#count", Input).value = "3"
    monitor(pilot).screen.set_focus(None)
    await pilot.press("y")
