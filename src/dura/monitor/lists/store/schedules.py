"""The list of schedules, with their latest tasks. Those that were added at run time can be very many."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from itertools import groupby
from typing import Any, Final

from dura.base.clock import add_seconds, from_text
from dura.base.states import TERMINAL
from dura.base.text import case_folding
from dura.base.text.display import number, plural, printable
from dura.base.text.display_zone import in_zone, zone
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.errors import InvalidValue
from dura.monitor.filter_sql import Binder, contains
from dura.monitor.format import cells
from dura.monitor.format.cells import EMPTY, FAINT, Cell, cell, state_word
from dura.monitor.format.format_values import ago, at
from dura.monitor.format.table import CellContext, Column, Table, free_text, text
from dura.records import AddedSchedules, PoolRow, ScheduledTask, ScheduleRow, Want
from dura.records.monitor.list_rows import OVERDUE_SECONDS
from dura.records.monitor.pools import living
from dura.store.queries.decode_rows import distinct, field_of, json_of, moment_of
from dura.store.queries.engine_queries import UNACKNOWLEDGED, is_undone
lazy from dura.timing import Cron, Every, next_times

# --- reading ------------------------------------------------------------------------------------------------


_MAX_INTERVAL_SECONDS: Final = 1e9
"""Upper bound for a schedule's interval, in seconds. A longer interval is treated as damaged."""

_MAX_TASK_NAMES: Final = 1_000

_MAX_COUNTED_SCHEDULES: Final = 1_000
"""Maximum number of overdue, of stuck and of paused schedules that are counted per task name."""

_CHUNK: Final = 100
"""Number of schedules whose tasks are looked up in one query."""

_OVERDUE: Final = "added = 1 AND task_name = :task AND due_at < :late"
_PAUSED: Final = "added = 1 AND task_name = :task AND due_at IS NULL"
_STUCK: Final = (
    "added = 1 AND task_name = :task AND stuck_on IS NOT NULL "
    "AND (SELECT 1 FROM tasks t WHERE t.task_id = stuck_on AND +t.state IN ('pending', 'running', 'sleeping')) = 1"
)
_LONG_HELD: Final = "added = 1 AND task_name = :task AND held_since IS NOT NULL AND held_since <= :long_ago"

_MAX_HELD_SECONDS: Final = 3600.0
"""A schedule is stuck once a due time that it holds is this old."""

_STATES: Final = f"""
    SELECT t.task_id, t.state,
           CASE WHEN t.state = 'failed' AND {UNACKNOWLEDGED} THEN t.terminal_at END, t.ending
    FROM json_each(?) pick CROSS JOIN tasks t ON t.task_id = pick.value
"""  # noqa: S608 - a constant

_MAX_FAILED_TASKS: Final = 5_000
"""How many of the latest failed tasks are searched for tasks that an added schedule has spawned."""

_WITH_FAILED_TASKS: Final = f"""
    SELECT t.schedule FROM (
        SELECT schedule, acknowledged_run, last_attempt_run FROM tasks
        WHERE state = 'failed' AND terminal_at > '' ORDER BY terminal_at DESC LIMIT ?
    ) t WHERE t.schedule IS NOT NULL AND {UNACKNOWLEDGED}
    AND (SELECT s.added FROM dura_schedules s WHERE s.name = t.schedule) = 1
"""  # noqa: S608 - a constant


def added_schedules(tx: ReadTransaction) -> tuple[AddedSchedules, ...]:
    """Summarise the schedules that were added at run time, per task name. The cost per name is bounded."""
    found = []
    tasks = distinct(tx, "task_name", "dura_schedules WHERE added = 1", _MAX_TASK_NAMES)
    failed = _with_failed_tasks(tx) if tasks else []
    for task in tasks:
        row = tx.first(
            f"""
            SELECT (SELECT min(due_at) FROM dura_schedules WHERE added = 1 AND task_name = :task),
                   (SELECT count(*) FROM (SELECT 1 FROM dura_schedules WHERE {_OVERDUE} LIMIT :most) overdue),
                   (SELECT count(*) FROM (SELECT 1 FROM dura_schedules WHERE {_PAUSED} LIMIT :most) paused),
                   (SELECT count(*) FROM (SELECT 1 FROM dura_schedules WHERE {_STUCK} LIMIT :most) stuck)
                   + (SELECT count(*) FROM (SELECT 1 FROM dura_schedules WHERE {_LONG_HELD} LIMIT :most) held)
            """,  # noqa: S608 - constants
            {"task": task, "most": _MAX_COUNTED_SCHEDULES, **_limits(tx)},
        )
        if row is not None:
            found.append(
                AddedSchedules(
                    task_name=task,
                    next_at=moment_of(row[0]),
                    overdue=row[1],
                    overdue_capped=row[1] == _MAX_COUNTED_SCHEDULES,
                    paused=row[2],
                    paused_capped=row[2] == _MAX_COUNTED_SCHEDULES,
                    stuck=row[3],
                    stuck_capped=row[3] >= _MAX_COUNTED_SCHEDULES,
                    failed=tuple(each.failed for each in failed if each.task_name == task and each.failed),
                )
            )
    return tuple(found)


def schedules(
    tx: ReadTransaction, groups: Sequence[AddedSchedules], most_added: int, like: str | None
) -> tuple[tuple[ScheduleRow, ...], bool]:
    """Return the schedules defined in code, followed by up to `most_added` that were added at run time.

    Also return whether there are more added schedules.
    """
    rows = tx.rows("SELECT name, value, added FROM dura_schedules WHERE added = 0 ORDER BY name")
    found = [
        row
        for row in _schedules(tx, rows)
        if not like
        or case_folding.contains(row.name, like)
        or case_folding.contains(row.task_name or "", like)
    ]
    added = list(_added(tx, groups, most_added + 1, like).values()) if most_added and groups else []
    return (*found, *_schedules(tx, added[:most_added])), len(added) > most_added


def removed_schedules(tx: ReadTransaction, pools: Sequence[PoolRow]) -> tuple[str, ...]:
    """Return the names of the schedules that a living pool has in its code, and that are not in the store."""
    names = sorted({name for pool in living(pools) for name in pool.schedules})
    rows = tx.rows_of(
        "SELECT pick.value FROM json_each(?) pick "
        "WHERE (SELECT 1 FROM dura_schedules d WHERE d.name = pick.value) IS NULL",
        names,
    )
    return tuple(str(row[0]) for row in rows)


def schedules_named(tx: ReadTransaction, names: Collection[str]) -> list[ScheduleRow]:
    """Return the schedules with these names, whether they are in the code or were added."""
    sql = "SELECT s.name, s.value, s.added FROM json_each(?) pick CROSS JOIN dura_schedules s ON s.name = pick.value"
    return _schedules(tx, tx.rows_of(sql, names))


def _limits(tx: ReadTransaction) -> dict[str, str]:
    """Return the times that `_OVERDUE` and `_LONG_HELD` bind."""
    return {
        "late": add_seconds(tx.now, -OVERDUE_SECONDS),
        "long_ago": add_seconds(tx.now, -_MAX_HELD_SECONDS),
    }


def _with_failed_tasks(tx: ReadTransaction) -> list[ScheduleRow]:
    """Return added schedules that have spawned one of the latest failed tasks.

    There may be too many schedules to read them all, so those tasks say which are worth reading.
    """
    names = list(dict.fromkeys(str(row[0]) for row in tx.rows(_WITH_FAILED_TASKS, (_MAX_FAILED_TASKS,))))
    return schedules_named(tx, names[:_CHUNK])


def _added(
    tx: ReadTransaction, groups: Sequence[AddedSchedules], most: int, like: str | None
) -> dict[str, Row]:
    """Return the rows of at least `most` added schedules, if there are so many, by schedule name.

    Overdue, stuck and paused schedules come first, since they need an operator.
    """
    bind = Binder("like")
    matches = f"({contains('name', like, bind)} OR {contains('task_name', like, bind)})" if like else "true"
    stuck = [each.task_name for each in groups if each.stuck]
    searches = [
        *((_OVERDUE, "due_at", each.task_name) for each in groups if each.overdue),
        *((_STUCK, "task_name", task) for task in stuck),
        *((_LONG_HELD, "held_since", task) for task in stuck),
        *((_PAUSED, "due_at", each.task_name) for each in groups if each.paused),
        ("added = 1", "name", ""),
    ]
    found: dict[str, Row] = {}
    for where, order, task in searches:
        if len(found) < most:
            rows = tx.rows(
                (
                    f"SELECT name, value, added FROM dura_schedules WHERE {where} AND {matches} ORDER BY {order} "  # noqa: S608
                    "LIMIT :most"
                ),
                {**bind.values, **_limits(tx), "task": task, "most": most},
            )
            found |= {row[0]: row for row in rows}
    return found


def _schedules(tx: ReadTransaction, stored: Sequence[Row]) -> list[ScheduleRow]:
    """Build a `ScheduleRow` from the `name`, `value` and `added` of each row."""
    found = []
    for start in range(0, len(stored), _CHUNK):
        rows = [
            (str(name), json_of(value), bool(added)) for name, value, added in stored[start : start + _CHUNK]
        ]
        ids = [
            field_of(task, "task_id", str) or ""
            for _, row, _ in rows
            for task in field_of(row, "recent", list) or ()
        ]
        causes = (field_of(row, key, dict) for _, row, _ in rows for key in ("skipped", "held"))
        ids += [task_id for cause in causes if (task_id := field_of(cause, "task_id", str))]
        # Reset the time limit for each chunk. After a timeout, the remaining tasks would appear to be
        # deleted.
        tx.restart_clock()
        states = {task[0]: task for task in tx.rows_of(_STATES, ids)}
        found += [_schedule(tx, name, row, states, added=added) for name, row, added in rows]
    return found


def _schedule(
    tx: ReadTransaction, name: str, row: Any, states: Mapping[str, Row], *, added: bool
) -> ScheduleRow:
    paused, every = field_of(row, "paused", dict), field_of(row, "every", float)
    cron, tz = field_of(row, "cron", str), field_of(row, "tz", str)
    every = every if every and 0 < every < _MAX_INTERVAL_SECONDS else None
    next_at = None if paused else moment_of(field_of(row, "next_at", str))
    description, times = _timing(cron, tz, every, next_at, next_at and max(next_at, from_text(tx.now)))
    recent = tuple(_task(spawned, states) for spawned in field_of(row, "recent", list) or ())
    overlap, skipped = field_of(row, "overlap", str) or "wait", field_of(row, "skipped", dict)
    held = field_of(row, "held", dict)
    skipped_for, held_since = _cause(skipped, recent, states), moment_of(field_of(held, "since", str))
    is_live = skipped_for is not None and skipped_for.state not in (None, *TERMINAL)
    skips_long = is_live and overlap == "skip" and not paused and bool(field_of(skipped, "is_stuck", bool))
    holds_long = held_since is not None and held_since <= from_text(add_seconds(tx.now, -_MAX_HELD_SECONDS))
    return ScheduleRow(
        name=name,
        app=field_of(row, "app", str),
        task_name=field_of(field_of(row, "task", dict), "task_name", str),
        cron=cron,
        tz=tz,
        every_seconds=every,
        missed=field_of(row, "missed", str) or ("once" if cron or every else None),
        next_at=next_at,
        paused_at=moment_of(field_of(paused, "at", str)),
        paused_by=field_of(paused, "by", str),
        paused_reason=field_of(paused, "reason", str),
        recent=recent,
        description=description,
        next_times=times,
        added=added,
        overlap=overlap,
        skipped=field_of(skipped, "count", int) or 0,
        skipped_in_a_row=field_of(skipped, "in_a_row", int) or 0,
        skipped_at=moment_of(field_of(skipped, "at", str)),
        skipped_for=skipped_for,
        stuck=skips_long or holds_long,
        held_since=held_since,
        held_for=_cause(held, recent, states),
    )


def _cause(record: Any, recent: Sequence[ScheduledTask], states: Mapping[str, Row]) -> ScheduledTask | None:
    """Return the task that a schedule's record of held or skipped times names."""
    if (task_id := field_of(record, "task_id", str)) is None:
        return None
    return next((task for task in recent if task.task_id == task_id), _task(record, states))


@lru_cache(maxsize=4096)
def _timing(
    cron: str | None, tz: str | None, every: float | None, due: datetime | None, since: datetime | None
) -> tuple[str | None, tuple[datetime, ...]]:
    """Return a schedule's description and next due times. This is cached, as every refresh needs it."""
    try:
        timing = Every(every) if every else Cron(cron or "", tz=tz or "")
        return timing.description, next_times(timing, due, since) if due and since else ()
    except InvalidValue, OverflowError:
        # The row is damaged, or this machine does not know the time zone.
        return None, (due,) if due else ()


def _task(spawned: Any, states: Mapping[str, Row]) -> ScheduledTask:
    task_id = field_of(spawned, "task_id", str) or ""
    row = states.get(task_id)
    return ScheduledTask(
        task_id=task_id,
        spawned_at=moment_of(field_of(spawned, "at", str)),
        state=None if row is None else str(row[1]),
        failed_at=moment_of(field_of(spawned, "failed_at", str) if row is None else row[2]),
        undone=row is not None and is_undone(row[3]),
    )


# --- showing ------------------------------------------------------------------------------------------------


def facts(row: ScheduleRow) -> list[str]:
    """Return lines with a schedule's details: description, cron expression, and next, held and skipped times."""
    by_zone = groupby(row.next_times, key=zone)
    times = ", ".join(
        f"{', '.join(f'{in_zone(time):%Y-%m-%d %H:%M:%S}' for time in alike)} {name}"
        for name, alike in by_zone
    )
    lines = (
        row.description,
        row.cron and f"cron {when(row)}",
        times and f"due {times}",
        *_holds(row),
        *_skips(row),
    )
    return [printable(line) for line in lines if line]


def when(row: ScheduleRow) -> str:
    """Show when a schedule runs, for example `0 2 * * * Europe/Berlin` or `every 15m`."""
    return printable(f"{row.cron} {row.tz}") if row.cron else row.description or "(damaged)"


def _holds(row: ScheduleRow) -> list[str]:
    """Return lines that say since when a schedule holds its due times, and why."""
    if row.held_since is None:
        return []
    lines = [f"has been held back since {in_zone(row.held_since):%Y-%m-%d %H:%M:%S} {zone(row.held_since)}"]
    if (task := row.held_for) is not None and task.state not in (None, *TERMINAL):
        lines.append(f"because task {task.task_id} is still {state_word(task.state)}")
    return lines


def _skips(row: ScheduleRow) -> list[str]:
    """Return lines that say how often a schedule skipped a due time, when it last did, and why."""
    if row.skipped_at is None or row.skipped_for is None:
        return ["skips a due time if its previous task has not ended"] if row.overlap == "skip" else []
    in_a_row = f" ({number(row.skipped_in_a_row)} in a row)" if row.skipped_in_a_row > 1 else ""
    latest, task = f"{in_zone(row.skipped_at):%Y-%m-%d %H:%M:%S} {zone(row.skipped_at)}", row.skipped_for
    why = (
        "had not ended"
        if task.state is None or task.state in TERMINAL
        else f"is still {state_word(task.state)}"
    )
    return [
        f"skipped {plural(row.skipped, 'due time')}{in_a_row}, most recently {latest}",
        f"because task {task.task_id} {why}",
    ]


def _skipped(row: ScheduleRow, _: CellContext) -> Cell:
    if not row.skipped:
        return cell("0", FAINT) if row.overlap == "skip" else EMPTY
    return cell(number(row.skipped), "bold yellow" if row.stuck else "")


def _cron(row: ScheduleRow, _: CellContext) -> Cell:
    return cell(when(row), FAINT) if row.cron else EMPTY


def _times(row: ScheduleRow, context: CellContext) -> Cell:
    return (
        cell(", ".join(at(time, context.now) for time in row.next_times), FAINT) if row.next_times else EMPTY
    )


def _next(row: ScheduleRow, context: CellContext) -> Cell:
    if row.paused_at is not None:
        return cell("‖ paused", "bold yellow")
    if row.held_since is not None:
        return cell(f"held {ago(row.held_since, context.now)}", "bold yellow" if row.stuck else "")
    if row.stuck:
        return cell("stuck", "bold yellow")
    return cells.due_countdown(row.next_at, context.now)


def _last(row: ScheduleRow, context: CellContext) -> Cell:
    if not row.recent:
        return cell("none yet", FAINT)
    last = row.recent[0]
    return (*cells.state(last.state or "removed"), (f" {ago(last.spawned_at, context.now)} ago", FAINT))


def _last_id(row: ScheduleRow, context: CellContext) -> Cell:
    return cell(context.id(row.recent[0].task_id), FAINT) if row.recent else EMPTY


def _recent(row: ScheduleRow, _: CellContext) -> Cell:
    states = [task.state or "" for task in reversed(row.recent)]
    return tuple((cells.GLYPHS.get(state, "·"), cells.STYLES.get(state, FAINT)) for state in states) or EMPTY


SCHEDULES: Final[Table[ScheduleRow]] = Table(
    title="Schedules",
    want=lambda limit, where: Want(schedules=True, added_schedules=limit, schedules_like=free_text(where)),
    parts=("schedules",),
    records=lambda snapshot: snapshot.schedules,
    key=lambda row: row.name,
    empty="No schedules. A worker registers its application's schedules when it starts.",
    columns=(
        text("SCHEDULE", "name", 0, "bold", named=True, sort="name"),
        text("TASK", "task_name", min_width=125, named=True, sort="task"),
        Column("WHEN", 0, lambda row, _: cell(printable(row.description or when(row))), min_width=40),
        Column("CRON", 0, _cron, min_width=220),
        Column("NEXT IN", 11, _next, right=True, sort="next", sort_key="next_at"),
        Column("AT", 0, _times, min_width=150, zoned=True),
        Column("LAST", 22, _last, min_width=78),
        Column("LAST ID", 8, _last_id, min_width=190),
        Column("RECENT", 10, _recent, min_width=105),
        text("MISSED", "missed", 6, FAINT, min_width=180),
        text("APP", "app", 0, FAINT, min_width=195),
        Column("SKIPPED", 7, _skipped, min_width=115, right=True),
    ),
)
