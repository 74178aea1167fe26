"""A payload with a gap cannot be sent, by any dialog and with any template."""

import json
import re
from dataclasses import replace
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from textual.widgets import TextArea

from dura import DurableEngine
from dura.records import PayloadTemplate
from dura.redaction import MARK
from dura.values.json_text import laid_out
from dura.values.stored_json import encode
from dura_tui.actions.json_payload import (
    PayloadError,
    beginnings,
    first_gap,
    keys_of,
    merged,
    parse_payload,
    values_of,
)
from dura_tui.dialogs.actions.confirm import ActionDialog
from dura_tui.widgets.inputs import harmless
from support.scenarios.odd_values import odd_value
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.snapshots.scenes import wait
from tui.support.button import LIT
from tui.support.harness import Screen, go_to, monitor, running, says, text, until

pytestmark = pytest.mark.sqlite

TEXTS = st.one_of(
    st.text(max_size=8), st.sampled_from(["<text>", "<value>", '"<text>', "\0<text>", "\\", MARK])
)
VALUES = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False, allow_infinity=False), TEXTS
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(TEXTS, inner, max_size=3)),
    max_leaves=8,
)


def template(value: object, source: str = "event") -> PayloadTemplate:
    return PayloadTemplate(
        event_name="a:2", source=source, taken_from="a:1", payload=json.dumps(value), at=None
    )


def leaves(value: object) -> list[object]:
    if isinstance(value, dict):
        return [leaf for item in value.values() for leaf in leaves(item)]
    if isinstance(value, list):
        return [leaf for item in value for leaf in leaves(item)]
    return [value]


def filled(text: str) -> tuple[object, int]:
    """The value once a 7 was typed into each gap, and how many there were; before that it is refused."""
    gaps = 0
    while (gap := first_gap(text)) is not None:
        with pytest.raises(ValueError, match="null is allowed"):
            parse_payload(text)
        text = text[: gap.start] + "7" + text[gap.stop :]
        gaps += 1
    return json.loads(text), gaps


@given(VALUES.filter(lambda value: value is not None))
@example({"approved": True, "by": "ann"})
@example({"<text>": "<text>", 'a"': ["<value>", None]})
def test_a_shape_has_a_gap_for_every_value_and_is_refused_until_each_is_filled(value: object) -> None:
    shape, gaps = filled(keys_of(template(value)))
    assert gaps == len(leaves(value))
    assert leaves(shape) == [7] * gaps


@given(VALUES)
def test_a_written_template_has_a_gap_for_what_is_null_empty_or_hidden(value: object) -> None:
    whole, gaps = filled(values_of(template(value, "state")))
    left_open = [leaf in (None, "") or (isinstance(leaf, str) and MARK in leaf) for leaf in leaves(value)]
    if "\\u0000<" not in json.dumps(value):
        assert gaps == sum(left_open)
        assert leaves(whole) == [
            7 if is_open else leaf for leaf, is_open in zip(leaves(value), left_open, strict=True)
        ]


def test_an_editor_begins_with_json_of_the_stored_value() -> None:
    chance = Random(1)
    for _ in range(200):
        value = odd_value(chance)
        stored = encode(value, "the value")
        for begun in (laid_out(stored), values_of(replace(template(None), payload=stored))):
            assert json.dumps(parse_payload(harmless(begun))) == json.dumps(value)


@pytest.mark.parametrize("typed", ["9" * 5_000, '{"a": 1, "a": 2}', "1e999"], ids=range(3))
def test_the_editor_refuses_what_would_not_be_stored_as_it_is_typed(typed: str) -> None:
    with pytest.raises(PayloadError, match=r"at line 1|the key 'a' appears again"):
        parse_payload(typed)


def test_a_long_fraction_becomes_the_nearest_float() -> None:
    assert parse_payload("0.12345678901234567891") == 0.12345678901234568


def test_an_edit_that_makes_a_number_a_float_is_kept() -> None:
    assert repr(merged({"a": 1, "b": 1}, {"a": 1.0, "b": 1}, {"a": 1, "b": 2})) == "{'a': 1.0, 'b': 2}"


def test_a_gap_says_of_what_kind_its_value_was() -> None:
    shape = keys_of(
        template({"approved": True, "by": "ann", "amount": 7, "rate": 0.5, "note": None, "token": MARK})
    )
    assert re.findall("<.*>", shape) == [
        "<true or false>",
        "<text>",
        "<number>",
        "<number>",
        "<value>",
        "<value>",
    ]


def test_a_payload_begins_empty_unless_events_of_its_kind_have_one() -> None:
    assert beginnings(None) == ("",)
    assert beginnings(template(None)) == ("",)
    assert beginnings(template(None, "state")) == ("<value>", "")
    assert beginnings(template({"n": 1})) == ('{\n  "n": <number>\n}', '{\n  "n": 1\n}', "")


def test_an_empty_text_is_not_a_value() -> None:
    with pytest.raises(ValueError, match="enter a JSON value, or null for no value"):
        parse_payload(" \n")


def payloads(path: Address, name: str) -> list[str]:
    return [payload for (payload,) in rows(path, "SELECT payload FROM events WHERE event_name LIKE ?", name)]


async def fill_in(pilot: Screen, *values: str) -> None:
    """Type into one gap after the other; ^s goes to the next."""
    for value in values:
        await pilot.press("ctrl+s")
        assert LIT not in text(pilot)
        await pilot.press(*value)


@pytest.mark.parametrize("source", ["the latest event", "a template"])
async def test_an_answer_is_sent_only_once_every_gap_is_filled(
    source: str, path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    if source == "the latest event":
        engine.emit_event(event_name="approved:1", payload={"approved": True, "by": "ann"})
    else:
        engine.set_state(namespace="templates", key="approved", value={"approved": None, "by": ""})
    run = wait(engine, "approved:2")
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e")
        await says(pilot, "Wakes   ", "null is allowed")
        await pilot.press("ctrl+s", "y", "ctrl+s")
        await says(pilot, "not JSON")
        assert LIT not in text(pilot)
        dialog = pilot.app.screen
        assert isinstance(dialog, ActionDialog)
        assert dialog.command() is None
        await pilot.press(*"true")
        await fill_in(pilot, '"bob"')
        await pilot.press("ctrl+s")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, "✓ emitted approved:2: woke 1 task")
    [payload] = payloads(path, "approved:2")
    assert json.loads(payload) == {"approved": True, "by": "bob"}


async def test_one_letter_fills_the_gap_for_true_or_false(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.emit_event(event_name="approved:1", payload={"approved": True})
    run = wait(engine, "approved:2")
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e")
        await says(pilot, "Wakes   ", '"approved": <true or false>')
        await pilot.press("f", "enter")
        await says(pilot, LIT)
        await pilot.press("y")
        await says(pilot, "✓ emitted approved:2: woke 1 task")
    assert payloads(path, "approved:2") == ['{"approved": false}']


async def test_many_are_answered_only_once_every_gap_is_filled(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.emit_event(event_name="approved:1", payload={"approved": True})
    runs = [wait(engine, f"approved:{number}") for number in (2, 3)]
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", runs[0])
        await pilot.press("asterisk", "e")
        await says(pilot, "Type 2 to continue", '"approved": <true or false>', "fill in <")
        await pilot.press("2", "enter")
        await until(pilot, lambda: monitor(pilot).screen.query_one("#payload", TextArea).has_focus)
        assert payloads(path, "approved:_") == ['{"approved": true}']
        await pilot.press(*"false", "ctrl+s", "y")
        await says(pilot, "✓ Emitted 2 events.")
    assert sorted(payloads(path, "approved:_")) == ['{"approved": false}'] * 2 + ['{"approved": true}']


async def test_an_empty_field_means_no_payload(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    run = wait(engine, "approved:2")
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", run)
        await pilot.press("e", "enter", "y")
        await says(pilot, "✓ emitted approved:2: woke 1 task")
    assert payloads(path, "approved:2") == ["null"]
