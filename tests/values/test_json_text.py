"""Formatting JSON text for reading keeps every token exactly as it is stored."""

import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dura.values.json_text import Stored, failure, is_json, laid_out, on_a_line, parts, to_json

_NUMBERS = st.one_of(
    st.from_regex(r"-?(0|[1-9][0-9]{0,30})(\.[0-9]{1,9})?([eE][+-]?[0-9]{1,4})?", fullmatch=True),
    st.sampled_from(["1e400", "-0", "1.0", "1e5", "9" * 5_000, "0.10"]),
)
_STRINGS = st.one_of(
    st.text(max_size=9).map(json.dumps),
    st.text(st.characters(codec="utf-8"), max_size=9).map(lambda text: json.dumps(text, ensure_ascii=False)),
    st.sampled_from([r'"\u00e9"', r'"\ud83d\ude00"', r'"\ud83d"', r'"a\"b: {"', r'"\/"', '"{[,:]}"', '""']),
)
_GAP = st.sampled_from(["", "", " ", "  ", "\t"])


def _joined(opening: str, items: list[str], closing: str, gap: str) -> str:
    return opening + gap + f",{gap}".join(items) + gap + closing


_VALUES = st.recursive(
    st.one_of(_NUMBERS, _STRINGS, st.sampled_from(["null", "true", "false"])),
    lambda value: st.one_of(
        st.builds(_joined, st.just("["), st.lists(value, max_size=5), st.just("]"), _GAP),
        st.builds(
            _joined,
            st.just("{"),
            st.lists(st.builds("{0}:{2}{1}".format, st.sampled_from(['"a"', '"b"', r'"\u0061"']), value, _GAP), max_size=5),
            st.just("}"),
            _GAP,
        ),
    ),
    max_leaves=20,
)  # fmt: skip


def tokens(text: str) -> list[str]:
    """What stands between white space outside strings."""
    return re.findall(r'"(?:[^"\\]|\\.)*"|[{}\[\],:]|[^\s{}\[\],:"]+', text)


@given(text=_VALUES, width=st.sampled_from([0, 20, 74]))
def test_a_layout_changes_white_space_alone(text: str, width: int) -> None:
    assert is_json(text)
    assert tokens(laid_out(text, width)) == tokens(text)
    assert on_a_line(laid_out(text, width)).count("\n") == 0
    assert tokens(on_a_line(laid_out(text, width))) == tokens(text)
    if len(text) <= width:
        assert laid_out(text, width) == text


@given(text=_VALUES)
def test_the_parts_of_a_value_are_all_there_as_they_are_stored(text: str) -> None:
    found = parts(text)
    assert all(part.text in text for part in found)
    if text.startswith("["):
        assert tokens(f"[{','.join(part.text for part in found)}]") == tokens(text)
    elif text.startswith("{"):
        named = [token for part in found for token in (part.name, *tokens(part.text))]
        assert len(tokens(text)) == len(named) + 2 * len(found) - bool(found) + 2
    else:
        assert found == []


@given(text=_VALUES, encoding=st.sampled_from([None, "utf-8", "latin-1", "ascii"]))
def test_a_document_holds_stored_values_as_they_are(text: str, encoding: str | None) -> None:
    document = to_json({"value": [Stored(text)], "none": []}, encoding)
    document.encode(encoding or "utf-8")
    if text.isascii() and "\x7f" not in text:
        assert text in document
    if "9" * 5_000 not in text:
        assert json.loads(document) == {"value": [json.loads(text)], "none": []}


@pytest.mark.parametrize("text", ["", "{", "no json", "[1,]", '{"a":1', "[" * 100_000, "\udcff", '"a\nb"'])
def test_what_is_not_json_stays_as_it_is(text: str) -> None:
    assert laid_out(text) == on_a_line(text) == text
    assert parts(text) == []


def test_a_failure_reason_is_reported_with_every_repeated_name_and_number() -> None:
    reason = r'{"type":"E","message":"caf\u00e9","code":1e400,"code":1.0,"message":"again"}'
    assert failure(reason) == ("E: café", "", '{"code": 1e400, "code": 1.0, "message": "again"}')
