"""The column `tasks.ending` is changed key by key, and damage stops no reader that only shows it."""

import pytest

from dura.base.states import State
from dura.records.step_outcomes import Ending

REASON = '{"z": 1e400, "a": 1.10, "a": 123456789012345678901234567890, "text": "}é\\u0000"}'

DAMAGED = ["", "{", "[1]", '"failed"', "null", "7"]


def test_a_change_keeps_the_text_of_the_reason():
    text = Ending.first_text(State.FAILED, REASON, None)
    assert Ending.read(text).is_intact
    changes = {
        "is_intact": False,
        "may_run": ("new",),
        "is_undone": True,
        "undo_steps": ("refund",),
        "only_exits": True,
    }
    for name, value in changes.items():
        text = Ending.changed_text(text, **{name: value})
        assert REASON in text
    assert Ending.read(text)._replace(reason={}) == Ending(is_cancelled=False, reason={}, **changes)


def test_the_stored_keys_are_those_of_earlier_releases():
    text = Ending.changed_text('{"state": "cancelled", "reason": null, "claim": 3}', is_undone=True)
    assert text == '{"state":"cancelled","reason":null,"claim":3,"undone":true}'
    assert Ending.read(text) == Ending(is_cancelled=True, reason={}, is_undone=True)


@pytest.mark.parametrize("text", DAMAGED)
def test_a_damaged_column_is_not_read_and_not_changed(text):
    assert Ending.if_readable(text) is None
    assert Ending.changed_text(text, is_undone=True) == text


def test_damaged_keys_count_as_missing():
    ending = Ending.if_readable('{"undo_steps": 3, "may_run": [1, "new"]}')
    assert ending == Ending(is_cancelled=False, reason={}, may_run=("new",))
