"""Ordinary writing is shown as it was written; what could control a terminal or disguise a name is not."""

import pytest

from dura.base.text.display import folded, printable, prose_lines

SCOTLAND = "🏴" + "".join(chr(0xE0000 + ord(letter)) for letter in "gbsct\x7f")
WRITING = [
    "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645",
    "ශ්\u200dරී",
    "👩🏽\u200d💻",
    "🏳\ufe0f\u200d🌈",
    "❤\ufe0f 1\ufe0f\u20e3",
    "שלום!\u200f",
    SCOTLAND,
]


@pytest.mark.parametrize("text", WRITING)
def test_joiners_and_marks_stay_where_they_belong(text: str) -> None:
    assert [printable(text)] == [folded(text)] == prose_lines(text) == [text]


def test_invisible_characters_cannot_disguise_a_name() -> None:
    assert printable("pay\u200cpal\u200d\u200e") == "pay\\u200cpal\\u200d\\u200e"
    assert printable("é\u200c\u200c") == "é\u200c\\u200c"
    assert printable("🏴\U000e0061") == "🏴\\U000e0061"


def test_prose_keeps_its_lines_and_escapes_controls_and_overrides() -> None:
    text = "Re\xadfund?\r\n\n\tש\u202e\u2066\x1b[2J\r\u2028\U0001fa77\n"
    assert prose_lines(text) == ["Refund?", "", "    ש\\u202e\\u2066\\x1b[2J\\r", "\U0001fa77"]
    assert folded("Refund?\n\n  They wrote twice.\n") == "Refund? ↵ They wrote twice."
