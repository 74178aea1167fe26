"""The figures of the verdict's first line that no other part of a snapshot has."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from math import ceil
from statistics import median
from typing import Final

from dura.records import CountRow, Throughput
from dura.reserved import StateNamespace
from dura.states import LIVE
from dura.store.core.statement import with_fragments
from dura.store.queries.read_transaction import ReadTransaction, moment_of
from dura.store.upkeep.series import DAY, HOUR, text_at

_COMPARED: Final = 7
"""How many earlier days, or hours, give the usual throughput."""

_OLDEST: Final = with_fragments("""
    SELECT pick.value, (SELECT enqueue_at FROM tasks WHERE task_name = pick.value AND @in_tasks_live ORDER BY enqueue_at LIMIT 1)
    FROM json_each(?) pick
""")

_FIRST_RECORDED: Final = f"""
    SELECT min((SELECT s.began_at FROM dura_series s WHERE s.task_name = h.key ORDER BY s.ended_at LIMIT 1))
    FROM state h WHERE h.namespace = '{StateNamespace.HEALTH}'
"""  # noqa: S608 - a constant

_RECORDED_BETWEEN: Final = f"""
    SELECT COALESCE(sum(s.completed), 0), COALESCE(sum(s.failed_attempts), 0) FROM state h CROSS JOIN dura_series s
    WHERE h.namespace = '{StateNamespace.HEALTH}' AND s.task_name = h.key AND s.ended_at > ? AND s.ended_at <= ?
"""  # noqa: S608 - a constant


def unfinished_since(tx: ReadTransaction, counts: Sequence[CountRow]) -> tuple[tuple[str, datetime], ...]:
    """Return for each name when its oldest unfinished task was spawned, the oldest first."""
    names = sorted({row.name for row in counts if row.state in LIVE})
    if not names or "tasks_live" not in tx.indexes:
        return ()
    rows = tx.rows(_OLDEST, (json.dumps(names),))
    found = [(str(name), since) for name, stored in rows if (since := moment_of(stored))]
    return tuple(sorted(found, key=lambda each: (each[1], each[0])))


def usual_throughput(tx: ReadTransaction, throughput: Throughput) -> tuple[float, float] | None:
    """Return the completed tasks and failed attempts that are usual in a period like that of `throughput`; None without a history.

    They are the medians of the same hour on earlier days, scaled to the period, since older history is kept by the hour. On its
    first day, a store is compared with the hours before.
    """
    row = tx.first(_FIRST_RECORDED) if tx.records_series else None
    if row is None or (first := moment_of(row[0])) is None:
        return None
    span = throughput.bucket_seconds * len(throughput.completed)
    width = max(span, HOUR)
    end = ceil((tx.moment.timestamp() - min(span, HOUR) / 2) / HOUR) * HOUR
    for step in (DAY, width):
        ends = [end - step * back for back in range(1, _COMPARED + 1)]
        edges = [
            text_at(edge)
            for each in ends
            if each - width >= first.timestamp()
            for edge in (each - width, each)
        ]
        if edges and (rows := tx.rows(" UNION ALL ".join([_RECORDED_BETWEEN] * (len(edges) // 2)), edges)):
            completed, failed = (
                median(map(float, column)) * span / width for column in zip(*rows, strict=True)
            )
            return completed, failed
    return None
