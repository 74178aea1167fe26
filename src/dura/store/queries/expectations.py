"""How the tasks compare with what their users expect. `Expect` has the rules."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from dura.clock import add_seconds
from dura.records import CountRow, Expectation, PoolRow
from dura.records.expectations import LATELY_SECONDS, MOST_IDS
from dura.records.pools import living
from dura.states import LIVE
from dura.store.core.statement import with_fragments
from dura.store.operations.expectations import STORED, declarations_in
from dura.store.queries.read_transaction import LAST_ROWID, ReadTransaction, moment_of
from dura.store.upkeep.series import HOURS_KEPT

_MOST_LIVE: Final = 1_000
_MOST_RECENT: Final = 5_000

_COLUMNS: Final = """
    task_id, task_name, queue, enqueue_at, first_started_at, terminal_at, restarts,
    CASE WHEN json_valid(kept_times) THEN json_extract(kept_times, '$.requeued_for') END AS requeued
"""
# A wait or a suspension overwrites the due time of the first run. The earliest time that is left stands in for it.
_TIMES: Final = """
    SELECT t.task_id, t.task_name, t.queue, t.terminal_at AS finish_within,
           CASE WHEN t.requeued IS NULL THEN t.first_started_at ELSE
               (SELECT min(o.started_at) FROM runs o WHERE o.task_id = t.task_id AND o.started_at >= t.requeued) END AS start_within,
           COALESCE(t.requeued, CASE WHEN t.restarts > 0 THEN t.enqueue_at END, (
               SELECT max(t.enqueue_at, min(r.available_at, COALESCE(
                   t.first_started_at, (SELECT min(w.asked_at) FROM waits w WHERE w.task_id = t.task_id), r.available_at)))
               FROM runs r WHERE r.task_id = t.task_id AND r.attempt = 1)) AS due_at
"""
_LIVE: Final = f"""{_TIMES} FROM (
    SELECT {_COLUMNS} FROM tasks WHERE task_name = ? AND @in_tasks_live AND enqueue_at < ? ORDER BY enqueue_at {{}} LIMIT ?) t
"""  # noqa: S608 - constants
_COMPLETED: Final = f"""{_TIMES} FROM (
    SELECT {_COLUMNS} FROM tasks WHERE state = 'completed' AND terminal_at >= ? ORDER BY terminal_at DESC LIMIT ?) t
    WHERE t.task_name IN (SELECT value FROM json_each(?))
"""  # noqa: S608 - constants
_COMPLETIONS: Final = (
    "SELECT count(*) FROM (SELECT 1 FROM tasks WHERE state = 'completed' AND terminal_at >= ? LIMIT ?) t"
)
_ARRIVED: Final = with_fragments("""
    SELECT (SELECT enqueue_at FROM tasks WHERE task_name = ? AND @in_tasks_live ORDER BY enqueue_at DESC LIMIT 1),
           (SELECT ended_at FROM dura_series WHERE task_name = ? AND arrived > 0 ORDER BY ended_at DESC LIMIT 1)
""")
_NEWEST: Final = """
    SELECT t.task_name, max(t.enqueue_at)
    FROM (SELECT task_name, enqueue_at FROM tasks WHERE rowid < ? ORDER BY rowid DESC LIMIT ?) t GROUP BY 1
"""


def expectations(
    tx: ReadTransaction, counts: Sequence[CountRow], pools: Sequence[PoolRow]
) -> tuple[Expectation, ...]:
    """Return an `Expectation` for each argument of each declared `Expect`.

    If the store has no declarations, this costs one statement.
    """
    limits, arrivals, alive = [], [], living(pools)
    for name, declared in declarations_in(tx.rows(STORED) if tx.records_series else ()).items():
        for part, seconds in declared.seconds.items():
            each = Expectation(names=tuple(filter(None, (name, declared.was))), part=part, seconds=seconds)
            if part != "every":
                limits.append(each)
            elif any(name in pool.task_names for pool in alive) or not (alive or declared.missing):
                arrivals.append((each, declared.since))
    live = {row.name for row in counts if row.state in LIVE}
    return (*_silences(tx, arrivals), *(_lateness(tx, limits, live) if limits else ()))


def _lateness(tx: ReadTransaction, limits: Sequence[Expectation], live: set[str]) -> Iterator[Expectation]:
    """Compare the live and the recently completed tasks with their time limits.

    If there are very many live tasks, only the oldest and the newest are read.
    """
    lately = add_seconds(tx.now, -LATELY_SECONDS)
    completed = tx.rows(_COMPLETED, (lately, _MOST_RECENT, json.dumps([n for e in limits for n in e.names])))
    is_sample = bool(completed) and tx.count(_COMPLETIONS, (lately, _MOST_RECENT)) == _MOST_RECENT
    for each in limits:
        values = [(name, add_seconds(tx.now, -each.seconds), _MOST_LIVE) for name in live & {*each.names}]
        oldest = tx.rows_for_each(with_fragments(_LIVE.format("ASC")), values)
        newest = tx.rows_for_each(with_fragments(_LIVE.format("DESC")), values * (len(oldest) >= _MOST_LIVE))
        tasks = {row["task_id"]: row for row in (*oldest, *newest)}
        capped = len(tasks) >= 2 * _MOST_LIVE
        tasks |= {row["task_id"]: row for row in completed if row["task_name"] in each.names}
        took = {key: _seconds(row["due_at"], row[each.part] or tx.now) for key, row in tasks.items()}
        late = [
            key
            for key in tasks
            if took[key] > each.seconds and str(tasks[key][each.part] or tx.now) >= lately
        ]
        overdue = [key for key in late if tasks[key][each.part] is None]
        tx.truncated |= capped and not overdue
        if not (late := sorted(overdue or late, key=lambda key: -took[key])):
            yield each
            continue
        yield replace(
            each, late_seconds=took[late[0]], tasks=len(late), task_ids=tuple(map(str, late[:MOST_IDS])),
            queue=str(tasks[late[0]]["queue"]), past=not overdue, capped=capped or (is_sample and not overdue),
        )  # fmt: skip


def _silences(tx: ReadTransaction, arrivals: Sequence[tuple[Expectation, Any]]) -> Iterator[Expectation]:
    """Check whether each name has gone without a new task for longer than expected.

    The latest spawn is looked up in the live tasks and in the recorded history (`dura_series`). If neither
    has a recent spawn, the newest tasks are read too, because the history may not include them yet.
    """
    newest: dict[Any, Any] | None = None
    for each, since in arrivals:
        rows = tx.rows_for_each(_ARRIVED, [(name, name) for name in each.names])
        times = [since, add_seconds(tx.now, -HOURS_KEPT), *(at for row in rows for at in row)]
        if (silence := min(_seconds(at, tx.now) for at in times if at)) > each.seconds:
            newest = newest or {row[0]: row[1] for row in tx.rows(_NEWEST, (LAST_ROWID, _MOST_RECENT))}
            silence = min(
                [silence, *(_seconds(newest[name], tx.now) for name in each.names if name in newest)]
            )
        # A query that ran out of time may have missed a spawn, so the name is not reported as late.
        yield replace(each, late_seconds=silence) if silence > each.seconds and not tx.truncated else each


def _seconds(since: Any, until: Any) -> float:
    """Return the time between two stored times, or 0 if one is damaged or means never."""
    begin, end = moment_of(since), moment_of(until)
    return (end - begin).total_seconds() if begin and end else 0.0
