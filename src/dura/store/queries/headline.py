"""Finds the oldest unfinished task of each name, for the first line of the monitor's list of problems."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from dura.base.states import LIVE
from dura.db.reading import ReadTransaction
from dura.db.statement import with_fragments
from dura.records import CountRow
from dura.store.queries.rows import moment_of

_OLDEST: Final = with_fragments("""
    SELECT pick.value, (SELECT enqueue_at FROM tasks WHERE task_name = pick.value AND @in_tasks_live
        ORDER BY enqueue_at LIMIT 1)
    FROM json_each(?) pick
""")


def unfinished_since(tx: ReadTransaction, counts: Sequence[CountRow]) -> tuple[tuple[str, datetime], ...]:
    """Return for each name when its oldest unfinished task was spawned, the oldest first."""
    names = sorted({row.name for row in counts if row.state in LIVE})
    rows = tx.rows_of(_OLDEST, names)
    found = [(str(name), since) for name, stored in rows if (since := moment_of(stored))]
    return tuple(sorted(found, key=lambda each: (each[1], each[0])))
