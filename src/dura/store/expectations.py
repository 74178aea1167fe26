"""Stores the expectations of applications, so that the monitor can check them without the code.

An expectation (`Expect`) says how soon the tasks of one name should start or finish, or how often they should
run.

A pool that lacks a task does not remove the task's expectation, since other pools of the application may
import more modules, or a deploy may have lost an import. The pool marks the task as missing instead. An
operator retires the expectation by deleting its key.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from dura.base.clock import from_text, to_text
from dura.base.reserved import StateNamespace
from dura.db import state
from dura.db.connection import Connection
from dura.db.damage import fetch
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura

STORED: Final = f"SELECT key, value FROM state WHERE namespace = '{StateNamespace.EXPECTATIONS}' ORDER BY key"  # noqa: S608 - a constant

_PARTS: Final = ("start_within", "finish_within", "every")
_MAX_EXPECTED_SECONDS: Final = 1e9


class Declaration(NamedTuple):
    """What an application expects of the tasks of one name."""

    app: str
    seconds: Mapping[str, float]
    """The time limits in seconds, keyed by the argument names of `Expect`."""
    was: str | None = None
    """The task's former name."""
    since: str | None = None
    """When `every` was first declared."""
    missing: bool = False
    """Whether the application's latest pool lacks the task."""


def declarations_in(rows: Iterable[Any]) -> dict[str, Declaration]:
    """Return the declarations in the rows of `STORED` by task name. Damaged rows are left out."""
    return {str(name): found for name, value in rows if (found := _declaration(value))}


def changes(
    connection: Connection, app: str, declared: Mapping[str, Declaration | None], now: str
) -> dict[str, Declaration | None]:
    """Return the declarations that have to change, by task name. None means that the row has to be removed.

    `declared` has all task names of the application, with None for a task that declares no expectation.
    """
    stored = declarations_in(fetch(connection, STORED))
    wanted = {
        name: None if name in declared else old._replace(missing=True)
        for name, old in stored.items()
        if old.app == app
    }
    for name, new in declared.items():
        if new is not None:
            earlier = (stored[each].since for each in (name, new.was) if each in stored)
            since = min(filter(None, earlier), default=now) if "every" in new.seconds else None
            wanted[name] = new._replace(since=since)
    return {name: new for name, new in wanted.items() if new != stored.get(name)}


def store(tx: Transaction, app: str, declared: Mapping[str, Declaration | None]) -> None:
    """Update an application's stored expectations to match `declared`."""
    state.lock_key(tx, StateNamespace.EXPECTATIONS)
    for name, new in sorted(changes(tx.connection, app, declared, tx.now).items()):
        if new is None:
            state.delete(tx, StateNamespace.EXPECTATIONS, name)
        else:
            state.put(tx, StateNamespace.EXPECTATIONS, [(name, json.dumps(new._asdict()))])


def _declaration(value: str) -> Declaration | None:
    try:
        found = json.loads(value)
        seconds = {part: float(found["seconds"][part]) for part in _PARTS if part in found["seconds"]}
        since = to_text(from_text(found["since"])) if "every" in seconds else None
        was = None if found["was"] is None else str(found["was"])
        declaration = Declaration(str(found["app"]), seconds, was, since, bool(found["missing"]))
    except raised_by_dura(*UNREADABLE):
        return None
    return declaration if all(0 < each < _MAX_EXPECTED_SECONDS for each in seconds.values()) else None
