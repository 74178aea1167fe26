"""Editing and deleting state, and cleaning up, in the monitor. Actions on a store of dura 1.3.0 are refused."""

import pytest
from textual.widgets import TextArea

from dura import DurableEngine
from dura.actions.queue_and_state_actions import CleanUp
from dura_tui.actions.bulk import BulkOrder, Tally, carry_out_all
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import Operator
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.harness import Screen, fill, go_to, gone, running, says, table, text, type_over, until
from tui.support.stored import audit

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.fixture
def feeds(engine: DurableEngine, clock: ManualClock) -> None:
    for key in ("cursor", "etag", "seen"):
        engine.set_state(namespace="feeds", key=key, value={"page": 12})
    clock.advance(5)


def value(path: Address, key: str) -> str | None:
    found = rows(path, "SELECT value FROM state WHERE namespace = 'feeds' AND key = ?", key)
    return found[0][0] if found else None


async def to_key(pilot: Screen, key: str) -> None:
    """Put the cursor on a key of the memory."""
    await go_to(pilot, "7", "namespace\0feeds")
    await until(pilot, lambda: len(pilot.app.query("#state-keys")) and "cursor" in text(pilot))
    await pilot.press("enter")
    await until(pilot, lambda: key in table(pilot).keys)
    table(pilot).move_to(key)
    await pilot.pause()
    assert table(pilot).key == key


@pytest.mark.usefixtures("feeds")
async def test_a_value_is_edited_as_json_and_set_with_what_it_was(path: Address, clock: ManualClock) -> None:
    async with running(path, clock) as pilot:
        await to_key(pilot, "cursor")
        await says(pilot, "E edit value", "D delete key")
        await pilot.press("E")
        await says(pilot, "Edit a value", "feeds/cursor", "New value, as JSON", '"page": 12')
        editor = pilot.app.focused
        assert isinstance(editor, TextArea)
        for wrong, said in (("{", "✗ not JSON"), ("", "enter a JSON value")):
            editor.text = wrong
            await says(pilot, said)
            await pilot.press("ctrl+s")
            assert LIT not in text(pilot)
        editor.text = '{"page": 3}'
        await pilot.press("ctrl+s")
        await says(pilot, LIT, 'holds   {"page": 12}', '{"page": 3}')
        await pilot.press("shift+tab", *"skip", "enter", "y")
        await says(pilot, "✓ set feeds/cursor")
    assert value(path, "cursor") == '{"page": 3}'
    [entry] = audit(path)
    assert (entry["action"], entry["target"], entry["reason"]) == ("set", "feeds/cursor", "skip")


@pytest.mark.usefixtures("feeds")
async def test_keys_are_deleted_one_or_several(path: Address, clock: ManualClock) -> None:
    async with running(path, clock) as pilot:
        await to_key(pilot, "cursor")
        await pilot.press("D")
        await says(pilot, "Delete this key?", "feeds/cursor", '{"page": 12}')
        await pilot.press("y")
        await says(pilot, "✓ deleted feeds/cursor")
        await until(pilot, lambda: table(pilot).row_count == 2)
        await pilot.press("asterisk", "D")
        await says(pilot, "all keys of feeds", "Type 2 to continue", "  feeds/etag  ", "  feeds/seen  ")
        await pilot.press("2", "y")
        await says(pilot, "✓ Deleted 2 keys.")
    assert rows(path, "SELECT * FROM state WHERE namespace = 'feeds'") == []
    assert [entry["action"] for entry in audit(path)] == ["delete"] * 2


async def test_the_engines_own_keys_are_only_read(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.emit_event(event_name="x", actor="ann")
    async with running(path, clock) as pilot:
        await pilot.press("7", "colon", *"show", "enter")
        await go_to(pilot, "7", "namespace\0dura.schema")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).row_count == 1 and table(pilot).id == "state-keys")
        for key in "ED":
            await pilot.press(key)
            await says(pilot, "is internal to dura")


async def test_cleanup_counts_first_asks_for_the_number_and_tells_how_far_it_is(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    clock.advance(3600)
    engine.cancel_task(shop.pending)
    async with running(path, clock) as pilot:
        await pilot.press("C")
        await says(pilot, "older than", "Nothing to remove")
        await pilot.press("1", "y", "enter")
        await says(pilot, "There is nothing to do.")
        await pilot.press("escape")
        await gone(pilot, "older than")
        await pilot.press("C")
        await says(pilot, "Nothing to remove")
        await pilot.press("shift+tab", "shift+tab")
        await type_over(pilot, "soon")
        await says(pilot, "✗ ")
        await type_over(pilot, "30m")
        await says(
            pilot, "Removes 3 tasks", "before 2026-01-01 00:30:00 UTC", "1 completed, 1 failed, 1 cancelled",
            "Type 3",
        )  # fmt: skip
        await pilot.press("tab", "4", "enter")
        await says(pilot, "✗ You typed 4; type 3 to continue.")
        await pilot.press("backspace", "3", "y")
        await says(pilot, "✓ Removed 3 tasks.")
    left = {task for (task,) in rows(path, "SELECT task_id FROM tasks")}
    assert left == {shop.pending, shop.running, shop.waiting, shop.backed_off, shop.delayed}
    [entry] = [entry for entry in audit(path) if entry["action"] == "cleanup"]
    assert entry["after"] == "removed 3"


async def test_on_a_low_terminal_a_dialog_begins_with_what_it_is_about_and_keeps_its_keys(
    path, engine, clock
):
    shop = fill(engine)
    async with running(path, clock, size=(40, 10)) as pilot:
        for place, keys, about, back in (
            (("5", shop.waiting), "e", "Event  ", "esc close"),
            (("5", shop.failed), "R", "import_catalog", "esc close"),
            (("5", shop.backed_off), "M", "sync_crm", "esc close"),
            (("5", shop.failed), "C", "Removes", "esc close"),
            (("5", shop.failed), "asterisk c", "all tasks", "esc close"),
            (("7", "namespace\0feeds"), "enter E", "feeds/cursor", "esc close"),
        ):
            await go_to(pilot, *place)
            await pilot.press(*keys.split())
            await says(pilot, about, back)
            assert "╰" in next(line for line in text(pilot).splitlines() if back in line)
            await pilot.press("escape")


def test_a_cleanup_is_stopped_between_two_transactions_and_says_what_is_left(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.store.maintenance.delete_in_batches.BATCH", 2)
    for _ in range(7):
        engine.cancel_task(engine.spawn_task(name="job", params=None).task_id)
    clock.advance(1)
    request = CleanUp(target=Target(), before=clock())
    bulk = BulkOrder("cleanup", (request,), 7, reason="disk")
    told: list[Tally] = []
    operator = Operator(str(path), clock=clock)
    tally = carry_out_all(operator, bulk, progress=told.append, stopped=lambda: len(told) == 2)
    assert [each.changed for each in told] == [2, 4, 4]
    assert (tally.stopped, tally.ended) == (True, True)
    assert tally.line == "Removed 4 tasks, not tried 3."
    refused = carry_out_all(Operator(str(path), read_only=True), bulk, progress=print, stopped=lambda: False)
    assert refused.trouble.startswith("clean up is refused: read-only")
    gone = carry_out_all(Operator(str(path) + "x"), bulk, progress=print, stopped=lambda: False)
    assert gone.trouble.startswith("clean up failed: ")
    assert [entry["after"] for entry in audit(path)] == ["removed 4, stopped"]


async def test_a_cleanup_is_not_about_the_group_of_failures_under_the_cursor(path, engine, clock):
    fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "6", "ValueError")
        await pilot.press("C")
        await says(pilot, "older than", "Nothing to remove")
