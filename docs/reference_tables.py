"""Updates the short tables in docs/reference, for those who read the repository: `make reference`.

Signatures come from the source and options from the parsers' lists, because each Python formats them in its own way.
"""

from __future__ import annotations

import argparse
import json
import os
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import timedelta
from itertools import groupby
from pkgutil import resolve_name
from typing import Any
from unittest import mock

import griffe
import public_api
from reference_pages import NEUTRAL_ENVIRONMENT, PAGES, find, public_members, shows_constructor, store_tables

from dura.cli.commands import COMMANDS
from dura.cli.exits import MEANINGS
from dura.presentation.documents import _PROPERTIES as IN_JSON
from dura_tui.command.arguments import make_parser

_MANY = 6
"""A call with so many described arguments gets a table of them. An argument of so many commands is described once."""

_BRIEF = 50
"""A summary of fewer characters, such as "A duration.", takes the next sentence too."""

_Kind = griffe.ParameterKind
_STARS = {_Kind.var_positional: "*", _Kind.var_keyword: "**"}


def main() -> None:
    """Update the pages."""
    for page in (public_api.REFERENCE / name for name in PAGES):
        page.write_text(with_tables(page.read_text("utf-8")), "utf-8", newline="\n")


def with_tables(page: str) -> str:
    """Replace what stands between each pair of marks."""
    return public_api.GENERATED.sub(
        lambda part: _joined(part["begin"], _part(part["subject"]), part["end"]), page
    )


def _part(subject: str) -> str:
    if subject == "commands":
        return _commands()
    if subject == "tables":
        return store_tables(with_indexes=False)
    names = public_api.names_in(subject)
    if "dura.EngineError" in names:
        return _table(("Error", "Derives from", "Attributes", "Meaning"), map(_error_row, names))
    sections = [_section(name, name) for name in names]
    if "dura.records" in names:
        sections += [_section(each.canonical_path, each.name) for each in _nested_records()]
    return _joined(*sections)


def _commands() -> str:
    with mock.patch.dict(os.environ, NEUTRAL_ENVIRONMENT):
        parsers = {name: command.parser() for name, command in COMMANDS.items()}
        monitor = make_parser()
    uses = Counter(row for parser in parsers.values() for row in _flag_rows(parser))
    shared = [row for row, count in uses.items() if count >= _MANY]
    heads = ("Argument", "Meaning")
    parts = ["## dura"]
    for group, commands in groupby(COMMANDS.values(), lambda command: command.group):
        rows = [(f"[`{each.name}`](#dura-{each.name})", _escaped(each.summary)) for each in commands]
        parts.append(_table(("Command", group.capitalize()), rows))
    parts += [
        "### Exit codes",
        _table(("Code", "Meaning"), ((str(code.value), text) for code, text in MEANINGS.items())),
    ]
    parts += ["### Shared arguments", _table(heads, shared)]
    for name, parser in parsers.items():
        rows = _flag_rows(parser)
        also = ", ".join(row[0] for row in rows if row in shared)
        parts += [
            f"## dura {name}",
            _code(" ".join(parser.usage.split())),
            _summary(COMMANDS[name].about),
            _table(heads, (row for row in rows if row not in shared)),
            also and f"[Shared arguments](#shared-arguments): {also}.",
        ]
    return _joined(*parts, "## dura-tui", _summary(monitor.description), _table(heads, _flag_rows(monitor)))


def _flag_rows(parser: argparse.ArgumentParser) -> list[tuple[str, str]]:
    rows = []
    for action in parser._actions:  # noqa: SLF001 - argparse has no public list
        if action.dest != "help" and action.help != argparse.SUPPRESS:
            value = action.metavar or "|".join(action.choices or ()) or action.dest.upper()
            written = f"{', '.join(action.option_strings)} {'' if action.nargs == 0 else value}"
            rows.append((_code(written.strip()), _escaped(action.help % vars(action))))
    return rows


def _error_row(name: str) -> tuple[str, ...]:
    found = find(name)
    title = _signature(found) if _described(found, "parameters") else _code(found.name)
    attributes = ", ".join(_code(each.name) for each in _attributes(name))
    return title, ", ".join(map(_code, found.bases)), attributes, _about(found)


def _nested_records() -> list[Any]:
    """The classes that no module exports, but that occur in the fields of records, and so in JSON."""
    listed = {find(name).canonical_path for name in public_api.public_names()}
    nested, rest = {}, [name for name in public_api.public_names() if name.startswith("dura.records.")]
    while rest:
        types = [
            each.annotation for each in _attributes(rest.pop()) if isinstance(each.annotation, griffe.Expr)
        ]
        for word in (word for each in types for word in each.iterate(flat=True)):
            if isinstance(word, griffe.ExprName) and word.canonical_path.startswith("dura."):
                found = find(word.canonical_path)
                if found.is_class and found.canonical_path not in listed | nested.keys():
                    nested[found.canonical_path] = found
                    rest.append(found.canonical_path)
    return sorted(nested.values(), key=lambda each: each.name)


def _section(name: str, title: str) -> str:
    found, heading = find(name), f"### `{title}`"
    if found.is_module:
        return _module(found)
    if found.is_attribute:
        return _joined(heading, _code(f"{found.name} = {found.value}"), _about(found))
    if found.is_class and "StrEnum" in map(str, found.bases):
        rows = [
            (_code(each.name), _code(each.value), _about(found[each.name])) for each in resolve_name(name)
        ]
        return _joined(heading, _about(found), _table(("Member", "Value", "Meaning"), rows))
    is_request = name.endswith(("Want", "Query", "Condition"))  # The only records that programs make.
    is_called = found.is_function or is_request or (shows_constructor(found) and _parameters(found))
    arguments = _described(found, "parameters") if is_called else {}
    attributes = [_attribute_row(found, each) for each in _attributes(name) if each.name not in arguments]
    methods = [each for each in public_members(name) if each.is_function]
    parts = [
        heading,
        _signature(found) if is_called else "",
        _about(found),
        _arguments(found) if arguments else "",
        _table(("Field", "Type", "Meaning"), (row for row in attributes if any(row[1:]))),
        _table(("Call", "Meaning"), ((_signature(each), _about(each)) for each in methods)),
    ]
    for method in methods:
        if len(_described(method, "parameters")) >= _MANY:
            parts += [f"#### `{title}.{method.name}`", _arguments(method)]
    return _joined(*parts)


def _module(found: Any) -> str:
    """Its summary and its tables of options and checks. The rules of all records are needed in full."""
    text = found.docstring.value
    if found.path == "dura.records":
        return text
    return _joined(
        _about(found), *re.findall(r"(?<=\n\n)(?:.+\n)+\n\| (?:Key|Option|Check) .+(?:\n\|.+)+", text)
    )


def _attributes(name: str) -> list[Any]:
    found = find(name)
    attributes = {each.name: each for each in public_members(name) if each.is_attribute}
    attributes |= {
        key: found.all_members.get(key, griffe.Attribute(key)) for key in _described(found, "attributes")
    }
    return list(attributes.values())


def _attribute_row(owner: Any, attribute: Any) -> tuple[str, ...]:
    """With the whole first paragraph, since `help` does not show the description of a field."""
    name = _code(attribute.name)
    if "dataclass" in owner.labels and "property" in attribute.labels:
        in_json = any(
            kind.__name__ == owner.name and attribute.name in names for kind, names in IN_JSON.items()
        )
        name += " (property, also in JSON)" if in_json else " (property)"
    text = (
        attribute.docstring.value
        if attribute.docstring
        else _described(owner, "attributes").get(attribute.name, "")
    )
    return name, _code(attribute.annotation), _first_paragraph(text)


def _arguments(call: Any) -> str:
    """The docstring may also describe keys of `**options`, which the signature lacks."""
    meanings = _described(call, "parameters")
    rows = [
        (
            _code(_STARS.get(each.kind, "") + each.name),
            _code(each.annotation),
            _code(_default(each)),
            _summary(meanings.pop(each.name, "")),
        )
        for each in _parameters(call)
    ]
    rows += [(_code(name), "", "", _summary(text)) for name, text in meanings.items()]
    return _table(("Argument", "Type", "Default", "Meaning"), rows)


def _described(found: Any, kind: str) -> dict[str, str]:
    """The entries of `Args:` or `Attributes:`, which a class may have in its constructor's docstring."""
    documented = [found, found.all_members.get("__init__")]
    return {
        entry.name.lstrip("*"): entry.description
        for each in documented
        if each is not None and each.docstring
        for section in griffe.parse_google(each.docstring, warnings=False)
        if section.kind.value == kind
        for entry in section.value
    }


def _signature(call: Any) -> str:
    """With defaults and the type of the result, but without the types of the arguments."""
    words: list[str] = []
    for kind, parameters in groupby(_parameters(call), lambda each: each.kind):
        if kind is _Kind.keyword_only and not any(word.startswith("*") for word in words):
            words.append("*")
        words += [
            f"{_STARS.get(kind, '')}{each.name}={_default(each)}".removesuffix("=") for each in parameters
        ]
        if kind is _Kind.positional_only:
            words.append("/")
    text = f"{call.name}({', '.join(words)})"
    keyword = "async " if "async" in call.labels else ""
    if any(str(each.value).endswith("contextmanager") for each in call.decorators):
        return _code(f"{keyword}with {text}")
    return _code(f"{keyword}{text} -> {call.returns}" if call.is_function else text)


def _parameters(call: Any) -> list[Any]:
    is_bound = call.is_class or (call.parent.is_class and "staticmethod" not in call.labels)
    return list(call.parameters)[1 if is_bound else 0 :]


def _default(parameter: Any) -> str:
    """The value in place of a constant's name, and `...` for an object, such as one that means "not given"."""
    default = parameter.default
    if default is None or parameter.kind in _STARS:
        return ""
    if isinstance(default, griffe.ExprName | griffe.ExprAttribute) and default.canonical_path.startswith(
        "dura."
    ):
        value = resolve_name(default.canonical_path)
        if isinstance(value, timedelta):
            return repr(value).removeprefix("datetime.")
        return json.dumps(value) if isinstance(value, int | float | str) else "..."
    return str(default).replace("'", '"')


def _about(found: Any) -> str:
    return _summary(found.docstring.value) if found.docstring else ""


def _summary(text: str) -> str:
    """The first sentence, and the others of its paragraph that state a default."""
    summary, *others = re.split(r"(?<=[^.]\.) (?=[^`]*(?:`[^`]*`[^`]*)*$)", _first_paragraph(text))
    for sentence in others:
        if len(summary) < _BRIEF or re.search("[Bb]y default|[Tt]he default is", sentence):
            summary += f" {sentence}"
    return summary


def _first_paragraph(text: str) -> str:
    return _escaped(" ".join(text.split("\n\n")[0].split()))


def _escaped(text: str) -> str:
    """Keep Markdown from reading tags and emphasis into the text outside backticks."""
    return re.sub(r"(`.*?`)|[*<]", lambda found: found[1] or f"\\{found[0]}", text)


def _code(text: object) -> str:
    return f"`{text}`" if text else ""


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Without the columns that are empty."""
    columns = [(head, "---", *cells) for head, *cells in zip(heads, *rows, strict=True) if any(cells)]
    lines = zip(*columns, strict=True)
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


def _joined(*paragraphs: str) -> str:
    return "\n\n".join(filter(None, paragraphs))


if __name__ == "__main__":
    main()
