"""Regular expressions use only what every supported Python matches correctly."""

from __future__ import annotations

import ast
import io
import re
import tokenize
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

ESCAPE_OR_SET = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]", re.DOTALL)
POSSESSIVE_OR_ATOMIC = re.compile(r"[*+?}]\+|\(\?>")
SUSPECT = re.compile(r"""[*+?}](?:["']\s*r?f?["'])?\+|\(\?>""")
"""The same in a source file, where a pattern may go on in the next literal. Parsing the other files would take seconds."""


def patterns(source: str) -> list[str]:
    """Every raw string, and every string in the arguments of a call of a function of `re`."""
    tokens = tokenize.generate_tokens(io.StringIO(source).readline)
    return [each.string for each in tokens if each.type == tokenize.STRING and each.string[0] == "r"] + [
        part.value
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call)
        and isinstance(call.func, ast.Attribute)
        and isinstance(call.func.value, ast.Name)
        and call.func.value.id == "re"
        for part in ast.walk(call)
        if isinstance(part, ast.Constant) and isinstance(part.value, str)
    ]


def wrong_before_3_11_5(pattern: str) -> bool:
    """Whether a pattern has a possessive quantifier or an atomic group.

    Python has both since 3.11, but before 3.11.5 their match could end in the wrong place (python/cpython#106052).
    """
    return POSSESSIVE_OR_ATOMIC.search(ESCAPE_OR_SET.sub("x", pattern)) is not None


@pytest.mark.parametrize("folder", ["src", "tests", "docs", "examples", "benchmarks"])
def test_no_regular_expression_has_a_possessive_quantifier_or_an_atomic_group(folder: str) -> None:
    found = [
        (str(file.relative_to(ROOT)), pattern)
        for file in (ROOT / folder).rglob("*.py")
        if file != Path(__file__) and SUSPECT.search(source := file.read_text("utf-8"))
        for pattern in patterns(source)
        if wrong_before_3_11_5(pattern)
    ]
    assert found == []


@pytest.mark.parametrize(
    ("pattern", "wrong"),
    [("a*+", True), ("(?:ab){2}+", True), ("(?>a)", True), (r"\++ [*+] [^]*+]+ \[*", False), (r"\\*+", True)],
)
def test_what_the_check_finds(pattern: str, wrong: bool) -> None:
    assert wrong_before_3_11_5(pattern) == wrong
