"""The names that programs import, with their members, parameters and return types."""

import dis
import inspect
import re
import runpy
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from types import CodeType
from typing import Any

from releases.programs import return_types

_PROTOCOLS = ("__call__", "__enter__", "__exit__")

_NOT_EXPORTED = {"dura.Writer": "dura.app.calls.shared_transactions:Writer"}
"""Where the code has the classes that programs get but do not import. These paths may change."""

_ALSO_SHOWN = ("dura.monitor.Monitor", "dura.testing.dura_sandbox")
"""Guides and examples use these, although the reference does not list them."""

_NEVER_MADE = ("AsyncContext", "Context", "DuraTask", "Handle", "Outcomes", "Task", "Transaction", "Writer")
"""Programs get instances of these classes, and never call their constructors."""


def documented(tree: Path) -> dict[str, list[str]]:
    """The facts about each name that the manual in `tree` shows. README.md states the rule."""
    pages = [tree / "README.md", *tree.glob("docs/**/*.md")]
    text = "\n".join(page.read_text("utf-8") for page in pages if page.name != "architecture.md")
    words = set(re.findall(r"\w+", text))
    [script] = tree.glob("*/public_api.py")  # Its folder differs between releases.
    api = runpy.run_path(str(script))
    names = []
    for path in (*api["public_names"](), *_ALSO_SHOWN):
        thing, name = _resolve(path), ":".join(path.rsplit(".", 1))
        if not inspect.ismodule(thing):
            shown = words | _fields_or_values(thing)
            members = {each for each in _members(thing) & shown if api["is_public"](path, each)}
            members |= _members(thing).intersection(_PROTOCOLS)
            names += [name, *(f"{name}.{each}" for each in members)]
    return {name: [fact for fact in describe(name) if _is_shown(fact, words)] for name in names}


def describe(name: str) -> list[str] | None:
    """The facts that a caller can rely on; None if the name does not exist."""
    module, _, path = name.partition(":")
    top, _, member = path.partition(".")
    try:
        thing = _resolve(f"{module}:{top}")
    except ImportError, AttributeError:
        return None
    if member:
        if member not in _members(thing):
            return None
        returned, thing = return_types.of_member(thing, member), getattr(thing, member, None)
    else:
        returned = return_types.of_function(thing)
    facts = ["async"] if inspect.iscoroutinefunction(thing) else []
    facts += [f"returns {each}" for each in sorted(returned)]
    if inspect.isclass(thing):
        if issubclass(thing, BaseException):
            facts += [f"is {base.__name__}" for base in thing.__mro__[1:-2]]
        if top in _NEVER_MADE:
            return facts
        thing = thing.__init__
    if inspect.isfunction(thing) or inspect.ismethod(thing):
        facts += _parameters(thing) if thing.__module__.startswith("dura") else []
    # Of the records, programs make only the requests to a monitor. The others may gain fields without defaults.
    is_row = module == "dura.records" and not member and not top.endswith(("Want", "Query", "Condition"))
    return [] if is_row else facts


def breaks(before: list[str], now: list[str] | None) -> list[str]:
    """What would stop a caller: facts that no longer hold, and new demands."""
    if now is None:
        return ["is gone"]
    lost = [fact for fact in before if fact not in now and not fact.startswith("needs ")]
    demanded = [fact for fact in now if fact not in before and fact.startswith(("needs ", "async"))]
    if any(fact.startswith("returns ") for fact in lost):  # To say what it has become.
        demanded += [fact for fact in now if fact not in before and fact.startswith("returns ")]
    return [*(f"no longer: {fact}" for fact in lost), *(f"now: {fact}" for fact in demanded)]


def _resolve(name: str) -> Any:
    return resolve_name(_NOT_EXPORTED.get(name.replace(":", "."), name))


def _fields_or_values(thing: Any) -> set[str]:
    """The manual refers to `help` for the fields of a record, and shows the members of an enum by their values."""
    if not inspect.isclass(thing) or not thing.__module__.startswith("dura.records"):
        return set()
    if issubclass(thing, Enum):
        return set(thing.__members__)
    return {name for base in thing.__mro__ for name in inspect.get_annotations(base)}


def _is_shown(fact: str, words: set[str]) -> bool:
    """False for a fact about a parameter that the manual never names."""
    parameter = re.fullmatch(r"(?:\d+:)?(\w+)(?:=.*)?", fact)
    return parameter is None or parameter[1] in words


def _members(thing: Any) -> set[str]:
    """Of a class, with the attributes that its instances get."""
    found: set[str] = set()
    for base in thing.__mro__ if inspect.isclass(thing) else ():
        if base.__module__.startswith("dura"):
            found |= {*vars(base), *inspect.get_annotations(base)}
            with suppress(AttributeError, KeyError):
                found |= _assigned(vars(base)["__init__"].__code__)
    return found


@cache
def _assigned(code: CodeType) -> set[str]:
    return {each.argval for each in dis.get_instructions(code) if each.opname == "STORE_ATTR"}


def _parameters(function: Any) -> Iterator[str]:
    """`name`: it can be passed by name. `2:name`: it is the second argument. `name=5`: its default."""
    listed = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    for place, each in enumerate(listed, 1):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield "*" if each.kind is each.VAR_POSITIONAL else "**"
            continue
        if each.kind is not each.POSITIONAL_ONLY:
            yield each.name
        if each.kind is not each.KEYWORD_ONLY:
            yield f"{place}:{each.name}"
        if each.default is each.empty:
            yield f"needs {each.name}"
        elif isinstance(each.default, int | float | str) and not isinstance(each.default, Enum):
            yield f"{each.name}={each.default!r}"
