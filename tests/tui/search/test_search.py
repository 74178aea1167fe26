"""Finding works as people expect: the prompt, the search of the state, `:`, the ways to quit, and the help."""

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura_tui.actions.registry import ACTIONS
from dura_tui.dialogs.text_dialog import help_lines
from dura_tui.widgets import filter_line
from dura_tui.widgets.filter_line import FilterBox
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import (
    Screen,
    caught_up,
    fill,
    gone,
    in_dialog,
    monitor,
    running,
    says,
    table,
    text,
    until,
    view,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def keys(engine: DurableEngine) -> None:
    for namespace, key in (
        ("billing", "rate"),
        ("feeds", "cursor"),
        ("zones", "cursor"),
        ("zones", "last_sync"),
    ):
        engine.set_state(namespace=namespace, key=key, value=f"{namespace}-value")


async def pause(pilot: Screen) -> None:
    """Do what the end of a pause in typing does."""
    view(pilot).query_one(FilterBox).narrow()
    await caught_up(pilot)


def last_line(pilot: Screen) -> str:
    return text(pilot).splitlines()[-1]


# --- the prompt -------------------------------------------------------------------------------------------------------


async def test_the_list_narrows_after_a_pause_and_escape_brings_it_back(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = fill(engine)
    monkeypatch.setattr(filter_line, "_PAUSE_SECONDS", 0.001)
    async with running(path, clock) as pilot:
        await pilot.press("5", "space")
        before = table(pilot).keys, table(pilot).key
        await pilot.press("slash", *"crm")
        await until(pilot, lambda: table(pilot).keys == (shop.backed_off,))
        assert " / crm" in text(pilot)
        assert last_line(pilot) == " enter keep   tab complete   ^u clear   esc back"
        await pilot.click(offset=(last_line(pilot).index("back"), 23))
        await until(pilot, lambda: (table(pilot).keys, table(pilot).key) == before)
        await says(pilot, "1 marked", "? help")


async def test_an_unfinished_term_keeps_the_previous_result(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        await pilot.press("5", "slash", *"send ")
        for more in ("", "na", "me:", "send_r"):
            await pilot.press(*more)
            await pause(pilot)
            assert (view(pilot).filter_now, table(pilot).row_count) == ("send", 2)
            assert "✗ name" not in text(pilot)
        await pilot.press("tab")
        await pause(pilot)
        assert view(pilot).filter_now == "name:send_receipt send"
        await pilot.press("enter", "colon", *"everywhere")
        await says(pilot, "No action, view, task or state key matches.")


# --- the state --------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("keys")
async def test_a_state_key_is_found_without_knowing_its_namespace(path: Address, clock: ManualClock) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("7", "slash", *"SYNC", "enter")
        assert ["zones", "last_sync"] in [line.split()[:2] for line in text(pilot).splitlines()]
        assert "billing" not in text(pilot)
        await pilot.press("escape")
        await says(pilot, "billing", "zones / last_sync")
        await pilot.press("1", "colon", *"curs")
        await says(pilot, "State", "feeds / cursor", "zones / cursor")
        await pilot.press("down", "enter")
        target = view(pilot).target()
        assert target is not None
        assert (monitor(pilot).main.shown, target.namespace, target.key) == ("state", "zones", "cursor")


@pytest.mark.usefixtures("keys")
async def test_all_that_match_are_deleted_only_in_the_namespace_that_the_search_began_in(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("7", "G", "slash", *"cursor", "enter")
        assert [row.namespace for row in table(pilot).records.values()] == ["zones", "feeds"]
        await pilot.press("asterisk")
        await says(pilot, "* all keys of zones with 'cursor'")
        assert [row.namespace for row in table(pilot).records.values()] == ["zones"]
        await pilot.press("D", "y")
        await until(pilot, lambda: engine.get_state(namespace="zones", key="cursor") is None)
        assert engine.get_state(namespace="feeds", key="cursor") == "feeds-value"


@pytest.mark.usefixtures("keys")
async def test_a_search_that_is_given_up_moves_no_marks_to_another_namespace(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("7", "G", "slash", *"cursor", "enter", "j", "asterisk")
        await says(pilot, "* all keys of feeds with 'cursor'")
        await pilot.press("slash", "x")
        view(pilot).query_one(FilterBox).narrow()
        await pilot.press("escape")
        assert view(pilot).marked() is None


def test_a_search_of_all_namespaces_is_bounded_and_still_finds_the_exact_key(
    path: Address, engine: DurableEngine
) -> None:
    for namespace, key in (("a", "page 1"), ("a", "page 2"), ("e", "page 3"), ("z", "page")):
        engine.set_state(namespace=namespace, key=key, value=1, actor="ann")
    with Monitor(path) as reader:

        def found(part: str, most: int) -> list[str]:
            rows = reader.snapshot(Want(state_like=part, state_keys=most)).state
            return [f"{row.namespace}/{row.key}" for row in rows]

        assert found("", 9) == found("PAGE", 9) == ["a/page 1", "a/page 2", "e/page 3", "z/page"]
        assert found("page", 2) == ["a/page 1", "z/page"]
        assert found("%", 9) == found("\0", 9) == []


# --- going to something -----------------------------------------------------------------------------------------------


async def test_a_view_comes_before_the_tasks_and_keys_that_match_too(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="audit", params=None)
    engine.set_state(namespace="feeds", key="audit", value=1)
    async with running(path, clock) as pilot:
        await pilot.press("colon", *"audit")
        await says(pilot, "Audit", "feeds / audit")
        await pilot.press("down", "enter")
        assert monitor(pilot).main.shown == "detail"
        await pilot.press("colon", *"lea", "enter")
        assert monitor(pilot).main.shown == "leases"


def test_an_exact_key_is_found_first_and_then_the_latest_tasks(path: Address, engine: DurableEngine) -> None:
    for key in ("order-1", "order-12", "order-10", "order-13", "order-11"):
        engine.spawn_task(name="ship", params=None, idempotency_key=key)
    with Monitor(path) as reader:

        def found(part: str, most: int) -> list[str | None]:
            return [task.idempotency_key for task in reader.snapshot(Want(find=part, found=most)).found]

        assert found("order", 2) == ["order-11", "order-13"]
        assert found("order-1", 9) == ["order-1", "order-11", "order-13", "order-10", "order-12"]


@pytest.mark.parametrize("last", [("colon", "q", "enter"), ("ctrl+c",)], ids=[":q", "ctrl+c"])
async def test_the_monitor_quits_as_other_programs_do_but_not_by_ctrl_c_in_a_dialog(
    path: Address, engine: DurableEngine, clock: ManualClock, last: tuple[str, ...]
) -> None:
    engine.spawn_task(name="query", params=None)
    async with running(path, clock) as pilot:
        await pilot.press("colon", "ctrl+c", "escape")
        await gone(pilot, "esc close")
        assert pilot.app.return_code is None
        await pilot.press(*last)
        assert pilot.app.return_code == 0


# --- the help ---------------------------------------------------------------------------------------------------------


async def test_the_help_begins_with_the_keys_of_the_view_and_finds_requeue(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    async with running(path, clock) as pilot:
        await pilot.press("3", "question_mark")
        own, _, _ = in_dialog(pilot).partition("What it shows")
        assert own.startswith("Keys in Leases")
        assert all(f"{ACTIONS[name].hotkey} {ACTIONS[name].label}" in own for name in ("extend", "release"))
        assert "requeue" not in in_dialog(pilot)
        await pilot.press("slash", *"requeue", "enter")
        assert "R requeue Retry a failed" in in_dialog(pilot)


def test_the_help_lists_each_action_under_its_name_in_the_last_line() -> None:
    said = " ".join(" ".join(piece for line in help_lines("", ()) for piece, _ in line).split())
    assert all(f" {action.hotkey} {action.label} " in said for action in ACTIONS.values())
    assert " ^o copy command " in said
