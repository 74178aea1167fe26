"""JSON that people give means what it says, or the message names the cause."""

import json
from random import Random

import pytest

from dura.base.system.files.user_files import decode_text
from dura.values.json_text import InvalidJson, read_json
from support.scenarios.odd_values import odd_text, odd_value

pytestmark = pytest.mark.core


def test_what_python_prints_reads_back() -> None:
    chance = Random(1)
    for _ in range(500):
        value = odd_value(chance)
        text = json.dumps(value, ensure_ascii=chance.random() < 0.5, indent=chance.choice([None, "\t"]))
        assert json.dumps(read_json(text)) == json.dumps(value)


def test_a_float_is_read_with_any_number_of_its_digits() -> None:
    chance = Random(2)
    for _ in range(500):
        number = chance.uniform(-1, 1) * 10 ** chance.randrange(-300, 300)
        assert read_json(f"{number:.{chance.randrange(16, 60)}E}") == number


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('\ufeff{"a": 1}', {"a": 1}),
        ('{"a": [1], "a": [1]}', {"a": [1]}),
        ("3544790567247868102", 3544790567247868102),
        ("[0.10000000000000001, 1.50, 1E3, 0.000, 0e-999, 4.9E-324]", [0.1, 1.5, 1000.0, 0.0, 0.0, 5e-324]),
        ("[33.3333333333333333, 1e-400]", [100 / 3, 0.0]),
        ('"“quoted”, // NaN,]"', "“quoted”, // NaN,]"),
    ],
)
def test_an_ordinary_spelling_gives_its_value(text: str, value: object) -> None:
    assert repr(read_json(text)) == repr(value)


@pytest.mark.parametrize(
    ("text", "part", "words"),
    [
        ('{"a": {"a": 1}, "b": {"c": 1, "c": true}}', "", "'c' appears again with a different value"),
        ('{"a": {"b": 1}, "\\u0061": 2}', "", "'a' appears again with a different value"),
        ("1e400", "1e400", "too large"),
        ("9" * 5_000, "9" * 5_000, "more than 4,300 digits"),
        ('["NaN", NaN]', "NaN", "NaN at line 1, column 9 is not a JSON value"),
        ("{'a': 1}", "", "double quotes at line 1, column 2"),
        ("[1,\n True]", "True", "Expecting value at line 2, column 2"),
        ('"a\nb"', "", "Invalid control character at line 1, column 3"),
        ("1\n2\n", "2", "Extra data at line 2, column 1"),
        (" ", " ", "empty"),
        ("[" * 1_000_000, "", "nested too deeply"),
        ("[" * 1_001 + "]" * 1_001, "", "more than 1,000"),
    ],
    ids=range(12),
)
def test_a_refusal_names_the_cause_and_its_place(text: str, part: str, words: str) -> None:
    with pytest.raises(InvalidJson) as refusal:
        read_json(text)
    assert words in str(refusal.value)
    assert text[refusal.value.at] == part


def test_damaged_text_is_read_or_refused() -> None:
    chance = Random(3)
    for _ in range(1_000):
        text = json.dumps(odd_value(chance, 2))
        cut = chance.randrange(len(text))
        text = text[:cut] + odd_text(chance) + text[cut + chance.randrange(3) :]
        try:
            value = read_json(text)
        except InvalidJson:
            continue
        assert value == json.loads(text.removeprefix("\ufeff"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_a_file_is_read_without_its_mark_and_with_plain_line_ends(encoding: str) -> None:
    assert decode_text("a = 'Zoë 🚲'\r\nb\n".encode(encoding)) == "a = 'Zoë 🚲'\nb\n"


@pytest.mark.parametrize(
    ("content", "words"),
    [
        ('[\n"Zoë"]'.encode("cp1252"), "line 2 has the byte 0xeb. Save it as UTF-8"),
        (b"\xef\xbb\xbf[\n\xeb]", "not UTF-8 text: line 2 has the byte 0xeb"),
        ("[1]".encode("utf-16")[:-1], "not UTF-16 text"),
        (b"SQLite format 3\0", "NUL bytes"),
    ],
)
def test_a_file_in_another_encoding_is_refused_with_the_cause(content: bytes, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        decode_text(content)
