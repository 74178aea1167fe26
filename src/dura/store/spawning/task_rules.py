"""Stores the rules of each task name, for the programs that apply them without having the task's code.

Any cleanup applies the retention, any process in which a task fails spawns its notice, and the monitor checks
the expectation (`Expect`). The latest registration wins. What differs between the pools of a rolling deploy,
such as a task's parameters and the checksum of its code, is in `dura_pools` instead.

A pool that lacks a task does not remove the task's expectation, since other pools of the application may
import more modules, or a deploy may have lost an import. The pool marks the task as missing instead, and an
operator may retire the expectation.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from dura.base.clock import from_text, to_text
from dura.base.reserved_names import EXPECTATIONS
from dura.db.connection import Connection
from dura.db.damaged_values import fetch
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, raised_by_dura
from dura.store.maintenance.retention import Rule, replacement, stored_rules
lazy from dura.store.operators.audit_log import Actor, record

STORED_EXPECTATIONS: Final = (
    "SELECT task_name, expectation FROM dura_definitions WHERE expectation IS NOT NULL ORDER BY task_name"
)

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


class Rules(NamedTuple):
    """What an application's code declares about one task name."""

    retention: Rule
    expectation: Declaration | None
    notices: str | None
    """The notice task for each kind of notice, as JSON."""


class Change(NamedTuple):
    """A new value for one column of a task name's row."""

    task_name: str
    column: str
    value: str | None


def changes(connection: Connection, app: str, declared: Mapping[str, Rules], now: str) -> list[Change]:
    """Return what `register` would write. `declared` has the rules of all task names of the application."""
    found = [*_changed_expectations(connection, app, declared, now)]
    retentions = stored_rules(connection)
    notices = dict(fetch(connection, "SELECT task_name, notices FROM dura_definitions"))
    for name, rules in declared.items():
        if retention := replacement(retentions.get(name), rules.retention, now):
            found.append(Change(name, "retention", retention))
        if rules.notices != notices.get(name):
            found.append(Change(name, "notices", rules.notices))
    return found


def register(tx: Transaction, app: str, declared: Mapping[str, Rules]) -> None:
    """Store the rules of all task names of an application."""
    tx.lock_name("dura_definitions")
    for change in changes(tx.connection, app, declared, tx.now):
        write(tx, change)


def write(tx: Transaction, change: Change) -> None:
    """Set one column of a task name's row, and insert the row if it is missing."""
    tx.execute(
        f"INSERT INTO dura_definitions (task_name, {change.column}) VALUES (?, ?) "  # noqa: S608 - a constant
        f"ON CONFLICT (task_name) DO UPDATE SET {change.column} = excluded.{change.column}",
        (change.task_name, change.value),
    )


def retire_expectation(tx: Transaction, name: str, by: Actor) -> bool:
    """Remove the expectation of a task name, and return whether it had one."""
    tx.lock_name("dura_definitions")
    if (before := dict(fetch(tx.connection, STORED_EXPECTATIONS)).get(name)) is not None:
        write(tx, Change(name, "expectation", None))
        record(tx, by, "delete", f"{EXPECTATIONS}/{name}", before=before, after="deleted")
    return before is not None


def declarations_in(rows: Iterable[Any]) -> dict[str, Declaration]:
    """Return the declarations in the rows of `STORED_EXPECTATIONS` by task name. Damaged rows are left out."""
    return {str(name): found for name, value in rows if (found := _declaration(value))}


def _changed_expectations(
    connection: Connection, app: str, declared: Mapping[str, Rules], now: str
) -> Iterator[Change]:
    stored = declarations_in(fetch(connection, STORED_EXPECTATIONS))
    wanted = {
        name: None if name in declared else old._replace(missing=True)
        for name, old in stored.items()
        if old.app == app
    }
    for name, rules in declared.items():
        if (new := rules.expectation) is not None:
            earlier = (stored[each].since for each in (name, new.was) if each in stored)
            since = min(filter(None, earlier), default=now) if "every" in new.seconds else None
            wanted[name] = new._replace(since=since)
    for name, new in wanted.items():
        if new != stored.get(name):
            yield Change(name, "expectation", None if new is None else json.dumps(new._asdict()))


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
