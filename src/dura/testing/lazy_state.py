"""Recognises lazily initialized state, so that `check_replay` does not report it as a lost change.

An example is the token of a client that logs in on first use. A replay lacks such state too, but that is
harmless, because the next step that needs the state creates it again.
"""

from __future__ import annotations

import dis
from collections.abc import Iterable, Iterator
from functools import cached_property, lru_cache
from inspect import unwrap
from types import CellType, CodeType, FunctionType
from typing import NamedTuple

from dura.base.system.interpreter import is_known_python
from dura.testing.object_graph import UNSET, Parts, Reached


class _Uses(NamedTuple):
    """The names of the attributes and closure variables that one function reads, tests and assigns."""

    read: frozenset[str]
    tested: frozenset[str]
    assigned: frozenset[str]
    """The names that the function assigns, excluding those that it only updates, as with `+=`."""


def lazily_filled(reached: Reached, now: Parts, around: Iterable[Reached]) -> set[str]:
    """Return the labels of the attributes or closure variables that a step initialized lazily on an object.

    An attribute counts as lazy if it was empty, and some function tests it and then assigns it, directly or
    through a method that it calls. Other attributes that this code fills, and the dicts that it uses, count
    too, since a login often adds a header.

    Args:
        reached: The object, with its contents from before the step.
        now: The object's contents after the step.
        around: All objects that the step can reach.
    """
    before, kind = reached.parts, type(reached.value)
    if kind is CellType:
        labels = {reached.labels[-1][1:]: ""}
    else:
        labels = {label[1:]: label for label in now if label.startswith(".")}
    filled = {
        name
        for name, label in labels.items()
        if now[label] is not before.get(label, UNSET) and _is_empty(before.get(label))
    }
    if not filled:
        return set()
    found = {name for name in filled if kind is not CellType and _is_cache(kind, name, before)}
    dicts = {
        name for name, label in labels.items() if type(now[label]) is dict and now[label] is before.get(label)
    }
    if not is_known_python():
        return {labels[name] for name in filled | dicts}  # Unknown bytecode: assume that all are lazy.
    functions = [*_methods(kind), *(each.value for each in around)]
    uses = [(each.__name__, _uses(each.__code__)) for each in functions if type(each) is FunctionType]
    for _, tester in uses:
        for maker in (each for name, each in uses if each is tester or name in tester.read):
            if tester.tested & maker.assigned & filled:
                found |= (maker.assigned & filled) | (maker.read & dicts)
    return {labels[name] for name in found}


def _is_cache(kind: type, name: str, before: Parts) -> bool:
    is_hidden = name.startswith("_") or isinstance(getattr(kind, name, None), cached_property)
    return is_hidden and before.get(f".{name}") is None


def _is_empty(value: object) -> bool:
    return value is None or value is UNSET or (type(value) in (bool, int, float, str, bytes) and not value)


def _methods(kind: type) -> Iterator[object]:
    for base in kind.__mro__:
        for member in vars(base).values():
            function = member.fget if type(member) is property else member
            if type(function) is FunctionType:
                yield unwrap(function)


@lru_cache(1024)
def _uses(code: CodeType) -> _Uses:
    read: set[str] = set()
    tested: set[str] = set()
    assigned: set[str] = set()
    pending: set[str] = set()
    """The names that the current statement has read so far."""
    is_update = False
    for each in dis.get_instructions(code):
        if each.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_DEREF") or (
            each.opname == "LOAD_CONST" and type(each.argval) is str  # A name passed to `hasattr`.
        ):
            read.add(each.argval)
            pending.add(each.argval)
        elif each.opname == "BINARY_OP":
            is_update = each.argrepr.endswith("=")
        elif "JUMP" in each.opname and "_IF_" in each.opname:
            tested |= pending
            pending = set()
        elif each.opname in ("STORE_ATTR", "STORE_DEREF", "POP_TOP", "RETURN_VALUE"):
            if each.opname.startswith("STORE") and not is_update and each.argval not in pending:
                assigned.add(each.argval)
            pending, is_update = set(), False
    return _Uses(frozenset(read), frozenset(tested), frozenset(assigned))
