"""Fills the pages of the reference from the docstrings, the parsers of the commands, and a fresh store."""

from __future__ import annotations

import json
import os
import re
import sqlite3
import tempfile
import tomllib
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import griffe
import public_api

from dura import DurableEngine
from dura.cli.commands import COMMANDS, overall_help
from dura_tui.command.arguments import make_parser

SOURCE = Path(__file__).parents[1] / "src"
DESCRIPTIONS = SOURCE / "dura" / "store" / "sqlite" / "migrations" / "descriptions.toml"

_PLACEHOLDER = re.compile(r"<!-- make site:.*?-->\n.*?<!-- end -->\n", re.DOTALL)
"""What a page tells readers of the repository, in place of its generated part."""

_MADE_BY_DURA = {"AsyncContext", "Context", "DuraTask", "Handle", "Outcomes", "Task", "Transaction", "Writer"}
"""Programs get these objects, and never call their constructors."""


def fill(folder: Path, *, plain: bool) -> None:
    """Fill the copies of the pages in `folder`: with `plain` Markdown, or else with directives of mkdocstrings."""
    describe = _as_markdown if plain else _as_directive
    for name in public_api.PAGES:
        text = _PLACEHOLDER.sub("", (folder / name).read_text("utf-8"))
        text = public_api.NAME_LIST.sub(
            lambda found: "\n\n".join(map(describe, public_api.names_in(found[0]))), text
        )
        (folder / name).write_text(text, "utf-8")
    for name, generated in (("cli.md", _commands()), ("schema.md", _tables())):
        before, after = _PLACEHOLDER.split((folder / name).read_text("utf-8"))
        (folder / name).write_text(before + generated + after, "utf-8")


class PublicNames(griffe.Extension):
    """Shows the classes that `dura` does not export beside those that it does."""

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        """Add an alias for each."""
        if pkg.name == "dura":
            for name, target in public_api.NOT_EXPORTED.items():
                short = name.removeprefix("dura.")
                pkg.set_member(short, griffe.Alias(short, target))


@cache
def _package() -> Any:
    extensions = griffe.load_extensions(PublicNames())
    return griffe.load("dura", search_paths=[SOURCE], extensions=extensions)


def _find(name: str) -> Any:
    return _package()[name.removeprefix("dura.")]


def _members(name: str) -> list[Any]:
    """The public attributes and then the public methods of a class, each in the order of the source."""
    found = _find(name)
    if not found.is_class:
        return []
    members = [member for key, member in found.all_members.items() if public_api.is_public(name, key)]
    if name == "dura.AsyncContext":  # `Context` shows what the two have in common.
        members = [member for member in members if not member.inherited]
    # An attribute that only keeps an argument of the constructor is described with that argument.
    members = [
        member
        for member in members
        if member.docstring or member.labels != {"instance-attribute"} or "dataclass" in found.labels
    ]
    return sorted(members, key=lambda member: (member.is_function, member.inherited))


def _shows_constructor(found: Any) -> bool:
    """The constructor of a record would only repeat its fields."""
    return found.name not in _MADE_BY_DURA and not found.canonical_path.startswith("dura.records.")


def _as_directive(name: str) -> str:
    found = _find(name)
    options = {
        "members": [member.name for member in _members(name)],
        # Other classes have internal bases, and their attributes start with internal values.
        "show_bases": found.is_class and found.module.path.startswith(("dura.errors", "dura.testing")),
        "show_attribute_values": found.is_attribute or "dataclass" in found.labels,
        "merge_init_into_class": _shows_constructor(found),
    }
    return f"::: {name}\n    options: {json.dumps(options)}"


def _as_markdown(name: str) -> str:
    members = _members(name)
    attributes = "\n".join(_list_item(member) for member in members if member.is_attribute)
    methods = [_section(f"#### `{name}.{member.name}`", member) for member in members if member.is_function]
    return "\n\n".join(filter(None, [_section(f"### `{name}`", _find(name)), attributes, *methods]))


def _list_item(attribute: Any) -> str:
    text = " ".join(attribute.docstring.value.split()) if attribute.docstring else ""
    return f"- `{_with_type(attribute)}` {text}".rstrip()


def _with_type(attribute: Any) -> str:
    return f"{attribute.name}: {attribute.annotation}" if attribute.annotation else attribute.name


def _section(heading: str, found: Any) -> str:
    if found.is_module or (found.is_class and not _shows_constructor(found)):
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
    # The page must not depend on the terminal or the home folder of whoever builds it.
    with mock.patch.dict(os.environ, COLUMNS="80", NO_COLOR="1", XDG_CONFIG_HOME="~/.config"):
        helps = {
            "dura": overall_help(),
            **{f"dura {name}": command.parser().format_help() for name, command in COMMANDS.items()},
            "dura-tui": make_parser().format_help(),
        }
    return "\n".join(f"## {name}\n\n```text\n{text.rstrip()}\n```\n" for name, text in helps.items())


@cache
def _tables() -> str:
    descriptions = tomllib.loads(DESCRIPTIONS.read_text("utf-8"))
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "fresh.db"
        DurableEngine(path).close()
        with closing(sqlite3.connect(path)) as store:
            return "\n".join(_table(store, name, described) for name, described in descriptions.items())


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
        f"## `{table}`\n\n{described['about'].strip()}\n\nThe primary key is `({key})`.\n\n"
        f"| Column | Type | Meaning |\n| --- | --- | --- |\n{''.join(rows)}"
        + (f"\n```sql\n{statements}```\n" if statements else "")
    )
