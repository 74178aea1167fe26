"""Fills the site's reference with full texts, from the docstrings, the parsers of the commands, and a fresh store."""

import json
import os
import re
import sqlite3
import tempfile
import tomllib
from contextlib import closing
from datetime import timedelta
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from typing import Any
from unittest import mock

import griffe
import public_api

from dura import DurableEngine
from dura.cli.commands import COMMANDS, overall_help
from dura_tui.cli import make_parser

SOURCE = Path(__file__).parents[1] / "src"
DESCRIPTIONS = SOURCE / "dura" / "db" / "sqlite" / "migrations" / "descriptions.toml"

PAGES = (*public_api.PAGES, "cli.md", "schema.md")

NEUTRAL_ENVIRONMENT = {"COLUMNS": "80", "NO_COLOR": "1", "XDG_CONFIG_HOME": "~/.config"}
"""These settings give the same help on every machine, whatever its terminal and its home folder are."""

_MADE_BY_DURA = {"AsyncContext", "Context", "DuraTask", "Handle", "Outcomes", "Task", "Transaction", "Writer"}
"""Programs get these objects, and never call their constructors."""


def fill(folder: Path, *, plain: bool) -> None:
    """Fill the copies of the pages in `folder`: with `plain` Markdown, or else with directives of mkdocstrings."""
    describe = _as_markdown if plain else _as_directive

    def in_full(part: re.Match[str]) -> str:
        if part["subject"] == "commands":
            return _commands()
        if part["subject"] == "tables":
            return _tables()
        return "\n\n".join(map(describe, public_api.names_in(part["subject"])))

    for page in (folder / name for name in PAGES):
        page.write_text(public_api.GENERATED.sub(in_full, page.read_text("utf-8")), "utf-8")


class PublicNames(griffe.Extension):
    """Shows the classes that `dura` does not export beside those that it does."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        """Add an alias for each."""
        if pkg.name == "dura":
            for name, target in public_api.NOT_EXPORTED.items():
                short = name.removeprefix("dura.")
                pkg.set_member(short, griffe.Alias(short, target))


class PublicSignatures(griffe.Extension):
    """Shows the values of defaults instead of the names of constants, and hides private parameters."""

    def on_alias_instance(self, *, alias: griffe.Alias, **_: Any) -> None:
        """Let griffe take dura's `dataclass` for the standard one, so that it adds the constructors."""
        if alias.target_path == "dura.base.runtime.lazy_dataclass.dataclass":
            alias.target_path = "dataclasses.dataclass"

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        """Rewrite the public signatures and fields. griffe must have added the constructors of dataclasses."""
        if pkg.name != "dura":
            return
        for name in public_api.public_names():
            found = pkg[name.removeprefix("dura.")]
            for member in found.all_members.values() if found.is_class else [found]:
                target = member.final_target if member.is_alias else member
                if target.is_function:
                    shown = [each for each in target.parameters if not each.name.startswith("_")]
                    for parameter in shown:
                        parameter.default = _value_of(parameter.default)
                    target.parameters = griffe.Parameters(*shown)
                elif "dataclass" in found.labels and target.is_attribute:
                    target.value = _value_of(target.value)


def find(name: str) -> Any:
    """What the source says about a public name."""
    return _package()[name.removeprefix("dura.")]


def public_members(name: str) -> list[Any]:
    """The public attributes and then the public methods of a class, each in the order of the source."""
    found = find(name)
    if not found.is_class:
        return []
    members = [member for key, member in found.all_members.items() if public_api.is_public(name, key)]
    members = [
        each for each in members if not (each.docstring and each.docstring.value.startswith("Internal:"))
    ]
    if name == "dura.AsyncContext":  # `Context` shows what the two have in common.
        members = [member for member in members if not member.inherited]
    has_fields = "dataclass" in found.labels or "TypedDict" in map(str, found.bases)
    # An attribute that only keeps an argument of the constructor is described with that argument.
    members = [
        member
        for member in members
        if member.docstring or member.labels != {"instance-attribute"} or has_fields
    ]
    return sorted(members, key=lambda member: (member.is_function, member.inherited))


def shows_constructor(found: Any) -> bool:
    """The constructor of a record would only repeat its fields."""
    return found.name not in _MADE_BY_DURA and not found.canonical_path.startswith("dura.records.")


def _value_of(default: Any) -> Any:
    """The value in place of a constant's name, and `...` for an object, such as one that means "not given"."""
    is_name = isinstance(default, griffe.ExprName | griffe.ExprAttribute)
    if not is_name or not default.canonical_path.startswith("dura."):
        return default
    value = resolve_name(default.canonical_path)
    if isinstance(value, timedelta):
        return repr(value).removeprefix("datetime.")
    return json.dumps(value) if isinstance(value, int | float | str) else "..."


@cache
def _package() -> Any:
    extensions = griffe.load_extensions("dataclasses", PublicNames(), PublicSignatures())
    return griffe.load("dura", search_paths=[SOURCE], extensions=extensions)


def _as_directive(name: str) -> str:
    found = find(name)
    options = {
        "members": [member.name for member in public_members(name)],
        # Other classes have internal bases, and their attributes start with internal values.
        "show_bases": found.is_class and found.module.path.startswith(("dura.errors", "dura.testing")),
        "show_attribute_values": found.is_attribute or "dataclass" in found.labels,
        "merge_init_into_class": shows_constructor(found),
    }
    return f"::: {name}\n    options: {json.dumps(options)}"


def _as_markdown(name: str) -> str:
    members = public_members(name)
    attributes = "\n".join(_list_item(member) for member in members if member.is_attribute)
    methods = [_section(f"#### `{name}.{member.name}`", member) for member in members if member.is_function]
    return "\n\n".join(filter(None, [_section(f"### `{name}`", find(name)), attributes, *methods]))


def _list_item(attribute: Any) -> str:
    text = " ".join(attribute.docstring.value.split()) if attribute.docstring else ""
    return f"- `{_with_type(attribute)}` {text}".rstrip()


def _with_type(attribute: Any) -> str:
    return f"{attribute.name}: {attribute.annotation}" if attribute.annotation else attribute.name


def _section(heading: str, found: Any) -> str:
    if found.is_module or (found.is_class and not shows_constructor(found)):
        return f"{heading}\n\n{found.docstring.value}"
    documented = [found]
    if found.is_attribute:
        signature = _with_type(found)
    else:
        signature = found.signature(name=found.name) if found.parameters else found.name
        documented += [found.all_members["__init__"]] if "__init__" in found.all_members else []
    keyword = "async " if "async" in found.labels else ""
    texts = [each.docstring.value for each in documented if each.docstring]
    return "\n\n".join([heading, f"```python\n{keyword}{signature}\n```", *texts])


@cache
def _commands() -> str:
    with mock.patch.dict(os.environ, NEUTRAL_ENVIRONMENT):
        helps = {
            "dura": overall_help(),
            **{f"dura {name}": command.parser().format_help() for name, command in COMMANDS.items()},
            "dura-tui": make_parser().format_help(),
        }
    return "\n".join(f"## {name}\n\n```text\n{text.rstrip()}\n```\n" for name, text in helps.items())


@cache
def _tables() -> str:
    """A list of the tables of a store, and a section with the columns of each."""
    descriptions = tomllib.loads(DESCRIPTIONS.read_text("utf-8"))
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "fresh.db"
        DurableEngine(path).close()
        with closing(sqlite3.connect(path)) as store:
            sections = [_table(store, name, described) for name, described in descriptions.items()]
    links = ", ".join(f"[`{name}`](#{name})" for name in descriptions)
    return "\n".join([f"## Tables and columns\n\n{links}\n", *sections]).rstrip()


def _table(store: sqlite3.Connection, table: str, described: dict[str, Any]) -> str:
    columns = store.execute('SELECT name, type, "notnull", pk FROM pragma_table_info(?)', (table,)).fetchall()
    indexes = store.execute(
        "SELECT sql FROM sqlite_master WHERE type = 'index' AND tbl_name = ? AND sql IS NOT NULL", (table,)
    ).fetchall()
    key = ", ".join(name for name, *_, place in sorted(columns, key=lambda column: column[3]) if place)
    rows = [
        f"| `{name}` | {kind}{'' if required or place else '?'} | {described['columns'][name]} |\n"
        for name, kind, required, place in columns
    ]
    statements = "".join(f"{' '.join(re.sub('--.*', '', sql).split())};\n" for (sql,) in indexes)
    return (
        f"### `{table}`\n\n{described['about'].strip()}\n\nThe primary key is `({key})`.\n\n"
        f"| Column | Type | Meaning |\n| --- | --- | --- |\n{''.join(rows)}"
        + (f"\n```sql\n{statements}```\n" if statements else "")
    )
