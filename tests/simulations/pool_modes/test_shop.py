"""The application uses every call of the contexts, and works in supervised processes."""

import ast
import inspect
import json

import pytest

from dura import AsyncContext, Context
from simulations.pool_modes.catalog import DOCUMENTED, WAYS
from simulations.pool_modes.running import APP, differences_in


@pytest.mark.crash
@pytest.mark.posix(reason="stops and kills workers with signals")
def test_every_case_has_its_result_and_effects_in_two_processes(tmp_path):
    # With the start and the stop, this stays below the time after which a test of the core counts as hung.
    found = differences_in("worker --processes", tmp_path, None, with_sqlalchemy=False, within=100)
    assert not found, json.dumps(found, indent=2)


@pytest.mark.parametrize("context", [Context, AsyncContext])
def test_the_application_uses_every_public_method(context):
    public = {name for name, _ in inspect.getmembers(context, callable) if not name.startswith("_")}
    missing = public - _used_members(context.__name__)
    assert not missing, f"add a case to {APP} that calls these on `ctx: {context.__name__}`"


@pytest.mark.parametrize("feature", sorted({each for way in WAYS.values() for each in way.lacks.split()}))
def test_a_way_lacks_only_what_the_manual_says(feature):
    file, words = DOCUMENTED[feature]
    assert words in " ".join((APP.parents[3] / file).read_text("utf-8").split())


def _used_members(class_name: str) -> set[str]:
    """The attributes of `ctx` in the functions that annotate an argument with this class."""
    return {
        node.attr
        for function in ast.walk(ast.parse(APP.read_text("utf-8")))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        if any(isinstance(each, ast.Name) and each.id == class_name for each in ast.walk(function.args))
        for node in ast.walk(function)
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "ctx"
    }
