"""The monitor shows secrets only with `--reveal`, says that something is hidden, and never writes `[hidden]` to the store."""

import json

import pytest
from textual.widgets import Input, TextArea

from dura import DurableEngine
from dura.actions.action import Status
from dura.actions.event_actions import Emit, Send
from dura.actions.queue_and_state_actions import SetState
from dura.actions.task_actions import SetResult
from dura.redaction import MARK, Redaction
from dura_tui.actions.json_payload import parse_payload
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import Operator
from dura_tui.cli import main
from dura_tui.settings.view_registry import VIEW_SPECS
from support.stores.clocks import ManualClock
from support.stores.secret_store import SECRET, fill
from support.stores.stores import Address, dump
from tui.support.button import LIT
from tui.support.harness import Screen, go_to, monitor, running, says, table, text, until, view

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

WIDE = (200, 50)


@pytest.fixture
def failed(engine: DurableEngine) -> str:
    """The id of a task that failed, in a store with the secret in every kind of value."""
    return fill(engine)


async def all_views(pilot: Screen, task_id: str) -> str:
    """What the views show, one after the other, a task and the keys of a namespace among them."""
    seen = []
    for key in VIEW_SPECS:
        await pilot.press(key.key)
        await until(pilot, lambda: table(pilot).row_count > 0 or "No" in text(pilot))
        seen.append(text(pilot))
    await go_to(pilot, "5", task_id)
    await pilot.press("enter")
    await until(pilot, lambda: view(pilot).id == "detail" and table(pilot).row_count > 0)
    for _ in range(table(pilot).row_count):
        await pilot.press("j")
        seen.append(text(pilot))
    await pilot.press("7")
    for namespace in ("stripe", "app.secrets"):
        view(pilot).query_one("#state-namespaces").focus()
        await until(pilot, lambda: f"namespace\0{namespace}" in table(pilot).keys)  # noqa: B023
        table(pilot).move_to(f"namespace\0{namespace}")
        await says(pilot, {"stripe": "api_key", "app.secrets": "paypal"}[namespace])
        seen.append(text(pilot))
    return "\n".join(seen)


async def test_no_view_shows_a_secret_and_the_title_says_how_to_see_it(
    path: Address, engine: DurableEngine, clock: ManualClock, failed: str
) -> None:
    async with running(path, clock, size=WIDE) as pilot:
        seen = await all_views(pilot, failed)
        assert SECRET not in seen
        assert seen.count(MARK) > 10
        assert "secrets hidden (--reveal)" in text(pilot).splitlines()[0]


async def test_revealed_everything_is_shown_and_nothing_is_said_of_it(
    path: Address, engine: DurableEngine, clock: ManualClock, failed: str
) -> None:
    async with running(path, clock, size=WIDE, redaction=None) as pilot:
        seen = await all_views(pilot, failed)
        assert seen.count(SECRET) > 10
        assert MARK not in seen
        assert "--reveal" not in seen


async def test_where_nothing_is_hidden_nothing_is_said(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.set_state(namespace="poller", key="cursor", value={"page": 3, "tokens_used": 5})
    async with running(path, clock) as pilot:
        await pilot.press("7")
        await says(pilot, "cursor")
        assert "--reveal" not in text(pilot)


async def test_a_value_read_in_full_says_how_to_see_it_and_is_copied_as_it_is_shown(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.set_state(namespace="stripe", key="account", value={"api_key": SECRET, "limit": 5})
    async with running(path, clock) as pilot:
        await go_to(pilot, "7", "namespace\0stripe")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).key == "account")
        await pilot.press("enter")
        await says(pilot, '"api_key": "[hidden]"', "start with --reveal")
        await pilot.press("y")
        await until(pilot, lambda: monitor(pilot).clipboard)
        assert json.loads(monitor(pilot).clipboard) == {"api_key": MARK, "limit": 5}
        await pilot.press("slash", *"hunter", "enter")
        await says(pilot, "no match for hunter")


async def test_the_rules_of_the_command_line_are_those_of_the_screen(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.set_state(namespace="shop", key="settings", value={"iban": SECRET, "session": "shown"})
    async with running(
        path, clock, size=WIDE, redaction=Redaction(hide=("iban",), show=("session",))
    ) as pilot:
        await pilot.press("7")
        await says(pilot, '"iban": "[hidden]"', '"session": "shown"')


# --- never written back ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "line"),
    [(f'"{MARK}"', 1), (f'{{\n "a": [\n  "db://ann:{MARK}@db"\n ]\n}}', 3), (f'{{"{MARK}": 1}}', 1)],
)
def test_a_value_with_the_mark_of_something_hidden_is_refused_while_it_is_typed(text: str, line: int) -> None:
    with pytest.raises(ValueError, match=rf"^\[hidden\] at line {line} is a placeholder"):
        parse_payload(text)


def test_a_mark_written_with_escapes_is_one_too() -> None:
    with pytest.raises(ValueError, match="is a placeholder"):
        parse_payload('"\\u005bhidden]"')


async def test_what_is_hidden_is_a_gap_in_a_payload_to_begin_with(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.emit_event(event_name="login:1", payload={"by": "ann", "token": SECRET})
    async with running(path, clock, size=(120, 40)) as pilot:
        await pilot.press("e")
        await says(pilot, "Give the event a name.")
        pilot.app.screen.query_one("#event", Input).value = "login:2"
        await says(pilot, "from the event login:1", '"token": <value>')
        pilot.app.screen.query_one("#payload").focus()
        await pilot.press("ctrl+t")
        await says(pilot, '"by": "ann"', '"token": <value>')
        assert SECRET not in text(pilot)
        assert MARK not in pilot.app.screen.query_one("#payload", TextArea).text
        await pilot.press("ctrl+s", *"null", "ctrl+s")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, "✓ emitted login:2")
    payload = next(row[2] for row in dump(path)["events"] if row[1] == "login:2")
    assert json.loads(payload) == {"by": "ann", "token": None}


async def test_a_mark_that_was_copied_from_the_screen_cannot_be_emitted(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    before = dump(path)
    async with running(path, clock, size=(120, 40)) as pilot:
        await pilot.press("e")
        await says(pilot, "Give the event a name.")
        pilot.app.screen.query_one("#event", Input).value = "login:2"
        pilot.app.screen.query_one("#payload", TextArea).text = f'{{"token": "{MARK}"}}'
        await says(pilot, "is a placeholder")
        await pilot.press("ctrl+s", "enter", "enter")
        assert LIT not in text(pilot)
    assert dump(path) == before


@pytest.mark.parametrize("value", [MARK, {"token": MARK}, [f"db://ann:{MARK}@db"]])
def test_no_order_writes_the_mark_whatever_dialog_it_comes_from(
    path: Address, engine: DurableEngine, value: object
) -> None:
    engine.set_state(namespace="stripe", key="account", value={"token": SECRET})
    before = dump(path)
    operator = Operator(str(path), actor="test")
    for request in (
        Emit(target=Target(event_name="login:2"), payload=value),
        SetState(target=Target(namespace="stripe", key="account"), value=value),
        Send(target=Target(task_id="t", state="pending"), message=value),
        SetResult(target=Target(task_id="t", state="failed", step="s"), step="s", value=value),
    ):
        outcome = operator.carry_out(request)
        assert outcome.status is Status.REFUSED
        assert MARK in outcome.text
    assert dump(path) == before


async def test_a_hidden_value_is_edited_only_once_its_marks_are_replaced(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.set_state(namespace="stripe", key="account", value={"token": SECRET, "limit": 5})
    before = dump(path)
    async with running(path, clock, size=(120, 40)) as pilot:
        await go_to(pilot, "7", "namespace\0stripe")
        await pilot.press("enter")
        await until(pilot, lambda: table(pilot).key == "account")
        await pilot.press("E")
        await says(pilot, '"token": "[hidden]"', "is a placeholder")
        assert SECRET not in text(pilot)
        await pilot.press("ctrl+s")
        assert LIT not in text(pilot)
        assert dump(path) == before
        pilot.app.screen.query_one("#value", TextArea).text = '{"token": "new", "limit": 5}'
        await pilot.press("ctrl+s")
        await says(pilot, LIT)
        assert SECRET not in text(pilot)
        await pilot.press("y")
        await says(pilot, "✓ set stripe/account")
        assert engine.get_state(namespace="stripe", key="account")["token"] == "new"
        await pilot.press("a")
        await says(pilot, "stripe/account")
        assert SECRET not in text(pilot)


# --- one look --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["--once", "--json"])
def test_one_look_shows_no_secret_unless_it_is_told_to(
    path: Address, engine: DurableEngine, failed: str, capsys: pytest.CaptureFixture[str], form: str
) -> None:
    assert main([str(path), form]) == 0
    hidden = capsys.readouterr()
    assert SECRET not in hidden.out
    assert MARK in hidden.out
    assert "pass --reveal to show them" in hidden.err
    assert main([str(path), form, "--reveal"]) == 0
    shown = capsys.readouterr()
    assert SECRET in shown.out
    assert shown.err == ""


def test_a_pattern_that_matches_nothing_ends_the_monitor_before_it_begins(
    path: Address, engine: DurableEngine, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DURA_HIDE", "--")
    assert main([str(path), "--once"]) == 2
    told = capsys.readouterr()
    assert told.out == ""
    assert "DURA_HIDE has the pattern '--'" in told.err
