"""Records the changes that take several transactions, so that any program can resume them after a crash.

The transaction that begins such a change adds a row to `dura_chores`, and the one that completes it deletes
the row. Claims resume the chores that tasks wait for, and cleanups resume the removals.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from itertools import groupby
from operator import itemgetter

from dura.db.damaged_values import fetch
from dura.db.transaction import Transaction


class Chore(StrEnum):
    """The kinds of chores."""

    FAMILY = "family"
    """The subject is an erased task whose children have yet to be removed."""
    REMOVAL = "removal"
    """The subject is a removed task that still has rows in other tables."""
    WAKE = "wake"
    """The subject is an emitted event for which some waiting runs have yet to be woken."""


type Batch = Callable[[Transaction, Sequence[str]], bool]
"""Does one transaction's share of the chores with these subjects, and returns whether it did anything."""


def record(tx: Transaction, kind: Chore, subjects: Iterable[str], cursor: int = 0) -> None:
    """Add a chore for each subject, or move the cursor of the one that exists."""
    tx.executemany(
        "INSERT INTO dura_chores (kind, subject, cursor) VALUES (?, ?, ?) "
        "ON CONFLICT (kind, subject) DO UPDATE SET cursor = excluded.cursor",
        [(kind, subject, cursor) for subject in subjects],
    )


def finish(tx: Transaction, kind: Chore, subjects: Iterable[str]) -> bool:
    """Delete the chores of these subjects, and return whether there were any."""
    sql = "DELETE FROM dura_chores WHERE kind = ? AND subject IN (SELECT value FROM json_each(?))"
    return tx.changes(sql, (kind, json.dumps([*subjects]))) > 0


def resume(tx: Transaction, most: int, batches: Mapping[Chore, Batch]) -> bool:
    """Do one batch of up to `most` chores of the given kinds, and return whether anything was done."""
    sql = """
        SELECT c.kind, c.subject FROM json_each(?) pick CROSS JOIN dura_chores c ON c.kind = pick.value
        LIMIT +?
    """
    rows = fetch(tx.connection, sql, (json.dumps([*batches]), most))
    return any(
        batches[kind](tx, [subject for _, subject in chores]) for kind, chores in groupby(rows, itemgetter(0))
    )
