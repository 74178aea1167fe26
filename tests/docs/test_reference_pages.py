"""The sources of the generated reference are complete: the lists of names, the docstrings, the columns' descriptions."""

import ast
import inspect
import tomllib
from contextlib import closing
from importlib import import_module
from pkgutil import resolve_name

import pytest

import dura
import dura.errors
from docs.support.pages import PUBLIC_API, ROOT
from dura.db.sqlite.schema.versions import newest_schema

SOURCE = ROOT / "src" / "dura"
NAMES: list[str] = PUBLIC_API["public_names"]()

OBJECTS = {
    name: resolve_name(PUBLIC_API["NOT_EXPORTED"].get(name, name))
    for name in NAMES
    if not name.startswith("dura.contrib.")
}
"""Without the integrations, whose frameworks are slow to import. Ruff demands their docstrings, and `make site` finds them."""


def test_no_name_is_listed_twice() -> None:
    assert sorted(NAMES) == sorted(set(NAMES))


@pytest.mark.parametrize("module", ["dura", "dura.cli", "dura.metrics", "dura.records", "dura.workers"])
def test_every_export_is_on_a_page(module: str) -> None:
    listed = {(name.rpartition(".")[2], id(found)) for name, found in OBJECTS.items()}
    exports = import_module(module)
    assert [name for name in exports.__all__ if (name, id(getattr(exports, name))) not in listed] == []


@pytest.mark.parametrize("file", ["django/__init__.py", "pydantic_ai/__init__.py"])
def test_every_export_of_an_integration_is_on_a_page(file: str) -> None:
    body = ast.parse((SOURCE / "contrib" / file).read_text("utf-8")).body
    [exports] = [node.value for node in body if ast.unparse(node).startswith("__all__ =")]
    module = file.removesuffix(".py").removesuffix("/__init__")
    assert {f"dura.contrib.{module}.{name}" for name in ast.literal_eval(exports)} <= set(NAMES)


def test_every_error_is_on_a_page() -> None:
    classes = inspect.getmembers(dura.errors, inspect.isclass)
    assert {f"dura.{name}" for name, kind in classes if issubclass(kind, BaseException)} <= set(NAMES)


def test_every_public_class_function_method_and_property_has_a_docstring() -> None:
    """The fields of a record need none, since the names of many say everything."""
    described = {
        name: found
        for name, found in OBJECTS.items()
        if inspect.isclass(found) or inspect.isfunction(found) or inspect.ismodule(found)
    }
    described |= {
        f"{name}.{key}": member
        for name, found in described.items()
        if inspect.isclass(found)
        for key, member in inspect.getmembers(found)
        if PUBLIC_API["is_public"](name, key) and (inspect.isfunction(member) or isinstance(member, property))
    }
    assert {"dura.Task.spawn", "dura.Context.step", "dura.records.TaskRow"} <= set(described)
    # A dataclass without a docstring gets its signature as one.
    assert [
        name
        for name, found in described.items()
        if not found.__doc__ or found.__doc__.startswith(f"{name.rpartition('.')[2]}(")
    ] == []


def test_async_context_has_the_calls_of_the_context() -> None:
    def calls(kind: type) -> dict[str, list[str]]:
        return {
            name: list(inspect.signature(member).parameters)
            for name, member in inspect.getmembers(kind, inspect.isfunction)
            if not name.startswith("_")
        }

    ordinary = calls(dura.Context)
    assert calls(dura.AsyncContext) == ordinary | {"apatched": ordinary["patched"]}


def test_every_table_and_column_has_a_description() -> None:
    described = tomllib.loads((SOURCE / "db/sqlite/migrations/descriptions.toml").read_text("utf-8"))
    with closing(newest_schema()) as connection:
        columns = {
            table: [row[1] for row in connection.execute(f"PRAGMA table_info({table})")]
            for (table,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
        }
    assert {name: list(table["columns"]) for name, table in described.items()} == columns
    assert all(table["about"] and all(table["columns"].values()) for table in described.values())
