"""Code that translates an enum names every member, so that a new member cannot take a fallback in silence.

mypy checks each `match` that has no wildcard. These tests check the tables, and that there is no wildcard.
"""

import ast
import re
import tomllib
from collections.abc import Iterable, Iterator
from enum import Enum
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import pytest

from dura.base.reserved_names import WaitKind
from dura.monitor.problems.blocked_tasks import _WEIGHTS
from dura.monitor.task.diagnose_running import TROUBLE
from dura.records.monitor.wait_reasons import Cause

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[3] / "src"

PARTIAL_TABLES = {
    "dura/app/dry_run/trace.py::_CASES": "two findings have other words when a wait causes them",
    "dura/filters/fields.py::NUMBER_READERS": "only the kinds that are compared as numbers",
    "dura/filters/fields.py::WORD_READERS": "only the kinds whose text is converted",
    "dura/monitor/lists/tasks/filter_and_page.py::_DUE_AT": "its keys are the states that have a due time",
    "dura/monitor/problems/blocked_tasks.py::_WEIGHTS": "a test below compares it with `TROUBLE`",
    "dura/monitor/problems/blocked_tasks.py::_group_of": "the causes whose problems are divided further",
    "dura/monitor/problems/unsettled_effects.py::unsettled_holdups": "one query for each of the two causes that it finds",
    "dura/monitor/task/explain.py::_NOTED_REMEDIES": "it overrides `_REMEDIES`",
    "dura/monitor/task/explain.py::_plain_predicate": "the causes that the `match` of `predicate` passes on",
    "dura/store/maintenance/delete_in_batches.py::_resume": "the chores of a cleanup",
    "dura/store/steps/task_history.py::read_history": "the outcomes that are kept apart from the others",
    "dura_tui/follow_task.py::OUTCOMES": "only the final states",
    "dura_tui/views/live_tasks/sleeping.py::_HEADINGS": "its keys are the groups that come first",
}

WILDCARDS = {
    "dura/monitor/lists/tasks/sleeping.py::_waits_for": "it overrides `waits_for`",
    "dura/monitor/problems/blocked_tasks.py::_of_running": "it raises",
    "dura/monitor/task/explain.py::_link": "`predicate` names the causes that link two tasks",
    "dura/monitor/task/relatives.py::children_by_spawn": "it picks out the spawns",
    "dura/monitor/task/steps.py::outcome": "any value may be damaged, and is then shown as it is stored",
}


class Definition(NamedTuple):
    """A function, a method or a constant."""

    place: str
    node: ast.stmt
    names: dict[str, object]
    """The globals of its module."""


@cache
def definitions() -> list[Definition]:
    """Those of the modules that name one of dura's enums."""
    texts = {file.relative_to(SOURCE): file.read_text("utf-8") for file in sorted(SOURCE.rglob("*.py"))}
    enums = re.findall(r"^class (\w+)\(\w*Enum\)", "\n".join(texts.values()), re.MULTILINE)
    uses_enum = re.compile(rf"\b({'|'.join(enums)})\.[A-Z]")
    found = []
    for file, text in texts.items():
        if not uses_enum.search(text):
            continue
        names = vars(import_module(".".join(file.with_suffix("").parts).removesuffix(".__init__")))
        for top in ast.parse(text).body:
            for node in top.body if isinstance(top, ast.ClassDef) else [top]:
                match node:
                    case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                        pass
                    case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                        pass
                    case _:
                        name = node.lineno
                found.append(Definition(f"{file.as_posix()}::{name}", node, names))
    return found


def value_of(node: ast.expr, names: dict[str, object]) -> object:
    """The value of a constant such as `State.FAILED` or `(*LIVE, None)`. None for any other expression."""
    if any(isinstance(each, ast.Call) for each in ast.walk(node)):
        return None
    try:
        return eval(ast.unparse(node), names)
    except NameError, SyntaxError:
        return None


def members(values: Iterable[object]) -> set[Enum]:
    return {each for each in values if isinstance(each, Enum) and type(each).__module__.startswith("dura")}


def tables(definition: Definition) -> Iterator[Iterable[object]]:
    """Yield the keys of a module's constant, or those of each dictionary that is spelled out anywhere else."""
    place, top, names = definition
    is_global = top.col_offset == 0 and isinstance(top, ast.Assign | ast.AnnAssign)
    if is_global and isinstance(table := names.get(place.rpartition(":")[2]), dict | frozendict):
        yield table
        return
    for node in ast.walk(top):
        if isinstance(node, ast.Dict):
            keys = []
            for key, value in zip(node.keys, node.values, strict=True):
                if key is not None:
                    keys.append(value_of(key, names))
                elif isinstance(value, ast.Call) and ast.unparse(value.func) == "dict.fromkeys":
                    keys += value_of(value.args[0], names) or ()
            yield keys


def test_a_table_with_members_of_an_enum_as_keys_has_all_of_them() -> None:
    lacking = {}
    for definition in definitions():
        for keys in map(members, tables(definition)):
            if missing := [each for enum in set(map(type, keys)) for each in enum if each not in keys]:
                lacking[definition.place] = ", ".join(
                    f"{type(each).__name__}.{each.name}" for each in missing
                )
    wrong = [f"{place} lacks {missing}" for place, missing in lacking.items() if place not in PARTIAL_TABLES]
    assert not wrong, "\n".join(wrong)
    assert lacking.keys() == PARTIAL_TABLES.keys()


def test_a_match_of_an_enum_has_no_wildcard() -> None:
    found = set()
    for place, top, names in definitions():
        for node in ast.walk(top):
            if not isinstance(node, ast.Match):
                continue
            patterns = [each for case in node.cases for each in ast.walk(case.pattern)]
            values = [value_of(each.value, names) for each in patterns if isinstance(each, ast.MatchValue)]
            last = node.cases[-1]
            is_wildcard = isinstance(last.pattern, ast.MatchAs) and last.pattern.pattern is None
            if is_wildcard and members(values) and not ast.unparse(last.body[0]).startswith("assert_never("):
                found.add(place)
    assert found == WILDCARDS.keys()


def test_every_cause_that_needs_an_operator_has_a_weight() -> None:
    assert {*_WEIGHTS, Cause.SERVING_FAILED} == set(TROUBLE)  # `serving_problems` reports that one.


def test_groups_of_kinds_of_wait_come_from_a_table() -> None:
    """A list that is spelled out in a condition would leave a new kind out. `wait_traits.py` has the groups."""
    kinds = "|".join([*WaitKind, r"\{WaitKind\.\w+\}"])
    spelled_out = re.compile(
        rf"kind (NOT )?IN \('({kinds})', '({kinds})'|(\bin|=|set\() ?[(\[{{]\s*WaitKind\.\w+,\s+WaitKind\."
    )
    found = [
        f"{file.relative_to(SOURCE)}: {listed[0]}"
        for file in SOURCE.rglob("*.py")
        for listed in spelled_out.finditer(file.read_text("utf-8"))
    ]
    assert found == []


def test_the_description_of_the_schema_names_every_stored_kind_of_wait() -> None:
    descriptions = tomllib.loads((SOURCE / "dura/db/sqlite/migrations/descriptions.toml").read_text("utf-8"))
    described = re.findall(r"`(\w+)`", descriptions["waits"]["columns"]["kind"])
    assert set(described) == set(WaitKind) - {WaitKind.SEVERAL}
