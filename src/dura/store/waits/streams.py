"""Stores and reads the items that a task publishes to its streams.

All streams of a task share one sequence of item numbers, and only the holder of the task's claim appends. To
withdraw a step's items, dura deletes them and appends a "reset" row. A reader that has seen the items learns
of that from the reset, and a later reader never sees them. The latest row is never deleted, so no number is
used twice.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from dura.base.runtime.lazy_dataclass import dataclass
from dura.db.connection import Connection
from dura.db.damaged_values import fetch
from dura.db.transaction import Insert, Transaction
from dura.errors import TaskNotFound
from dura.store.steps.checkpoint_rows import IS_NO_WRITE
from dura.store.steps.checkpoints import Holder

KEPT_ITEMS: Final = 100_000
"""Number of most recent items that are kept per task."""

BETWEEN_STEPS: Final = ""
"""The placeholder step name for items that are published outside any step."""

_TRIM_EVERY: Final = 1_000

_PAGE: Final = 500

_ITEMS: Final = Insert(
    "INSERT INTO dura_items (task_id, number, restarts, published_at, stream, step_name, ordinal, value, classes) "
    "VALUES %s ON CONFLICT DO NOTHING",
    "(?, ?, ?, ?, ?, ?, ?, ?, ?)",
)

_LAST: Final = (
    f"COALESCE((SELECT number FROM dura_items WHERE task_id = t.task_id AND number < {2**53} ORDER BY number "  # noqa: S608
    "DESC LIMIT 1), 0)"
)
"""SQL for the number of the latest item row of the task `t`, or 0.

The bound skips damaged, huge numbers, after which no item could be appended.
"""

_OF_STEP: Final = (
    "task_id = :task AND restarts = (SELECT restarts FROM tasks WHERE task_id = :task) AND step_name = "
    ":step AND since IS NULL"
)


class NewItem(NamedTuple):
    """A stream item that is about to be appended."""

    stream: str
    step: str
    ordinal: int | None
    value: str
    """The item as JSON."""
    classes: str | None = None
    """The names of the publisher's classes as JSON, if it has any."""


class Page(NamedTuple):
    """One page of a task's stream, as `read_page` returns it."""

    rows: list[tuple[int, str, int | None, str | None, str | None]]
    """The stream's rows, each as item number, step name, `since` (set for a reset), value and classes."""
    last: int
    """The item number up to which the stream has been read, where the next page starts."""
    is_full: bool
    has_ended: bool
    """Whether the task had ended before the rows were read."""
    dropped: int = 0
    """The number of the stream's latest row that was dropped to make room, or 0."""


@dataclass(slots=True, eq=False)
class Batch:
    """The stream items that one run appends in one write."""

    holder: Holder
    items: Sequence[NewItem]
    is_needed: bool
    """Whether to wait if another transaction has locked the task. Otherwise the batch is left out."""
    after: int | None = None
    """When a write with an unknown outcome is repeated, the number before its first item, so numbers are reused."""


class Appending(NamedTuple):
    """One caller's batches for `append_all`, and the dict that receives their item numbers."""

    batches: Sequence[Batch]
    numbers: dict[Batch, int | None]
    """Filled by `append_all`: for each batch, the number before its first item, or None if its claim has ended.

    This is not a return value, because the caller also needs it if the outcome of the commit is unknown.
    """


def append_all(tx: Transaction, calls: Sequence[Appending]) -> list[None]:
    """Append the stream items of several runs in one transaction."""
    for batches, numbers in calls:
        numbers.clear()
        tx.lock_runs([each.holder.run_id for each in batches if each.is_needed])
        others = [each.holder.run_id for each in batches if not each.is_needed]
        busy = tx.lock_free_runs(others) if others else ()
        numbers.update(_append(tx, [each for each in batches if each.holder.run_id not in busy]))
    return [None] * len(calls)


def _append(tx: Transaction, batches: Sequence[Batch]) -> dict[Batch, int | None]:
    rows = tx.execute(
        f"""
        SELECT r.run_id, r.claim_token, t.task_id, t.restarts, t.has_items, {_LAST}
        FROM json_each(?) one CROSS JOIN runs r ON r.run_id = one.value CROSS JOIN tasks t ON t.task_id = r.task_id
        WHERE +r.state = 'running'
        """,  # noqa: S608 - a constant
        (json.dumps([each.holder.run_id for each in batches]),),
    )
    held = {(run_id, token): task for run_id, token, *task in rows.fetchall()}
    numbers: dict[Batch, int | None] = dict.fromkeys(batches)
    values: list[object] = []
    full = []
    for batch in batches:
        if (task := held.get((batch.holder.run_id, batch.holder.token))) is None:
            continue
        task_id, restarts, has_items, last = task
        if not has_items:
            tx.execute("UPDATE tasks SET has_items = 1 WHERE task_id = ?", (task_id,))
        numbers[batch] = before = last if batch.after is None else batch.after
        for number, item in enumerate(batch.items, before + 1):
            values += (task_id, number, restarts, tx.now, *item)
        last = before + len(batch.items)
        if last > KEPT_ITEMS and last // _TRIM_EVERY > before // _TRIM_EVERY:
            full.append((task_id, last - KEPT_ITEMS, restarts))
    _ITEMS.execute(tx, values)
    for task_id, up_to, restarts in full:
        _drop(tx, task_id, up_to, restarts)
    return numbers


def _drop(tx: Transaction, task_id: str, up_to: int, restarts: int) -> None:
    """Delete a task's rows up to a number, and record the latest deleted number of each stream for its readers."""
    # Keep the latest item that was published outside a step, or a replay would publish it again.
    deleted = tx.execute(
        "DELETE FROM dura_items WHERE task_id = ? AND number <= ? "
        "AND NOT (restarts = ? AND COALESCE(ordinal, -1) = ?) RETURNING stream, number",
        (task_id, up_to, restarts, published_between_steps(tx.connection, task_id)),
    ).fetchall()
    dropped = _dropped(tx.connection, task_id)
    for stream, number in deleted:
        dropped[stream] = max(number, dropped.get(stream, 0))
    tx.execute("UPDATE tasks SET dropped_items = ? WHERE task_id = ?", (json.dumps(dropped), task_id))


def _dropped(connection: Connection, task_id: str) -> dict[str, int]:
    for (text,) in fetch(connection, "SELECT dropped_items FROM tasks WHERE task_id = ?", (task_id,)):
        with suppress(
            ValueError, TypeError, AttributeError, OverflowError, RecursionError
        ):  # It is NULL, or damaged.
            return {stream: int(number) for stream, number in json.loads(text).items()}
    return {}


def has_published(connection: Connection, task_id: str, step: str) -> bool:
    """Return whether a step has published items since the task last restarted."""
    sql = f"SELECT 1 FROM dura_items INDEXED BY dura_items_step WHERE {_OF_STEP} LIMIT 1"  # noqa: S608 - a constant
    return connection.execute(sql, {"task": task_id, "step": step}).fetchone() is not None


def published_between_steps(connection: Connection, task_id: str) -> int:
    """Return how many items the function has published outside its steps since the task last restarted."""
    row = connection.execute(
        (
            f"SELECT ordinal FROM dura_items INDEXED BY dura_items_step WHERE {_OF_STEP} ORDER BY number "  # noqa: S608
            "DESC LIMIT 1"
        ),
        {"task": task_id, "step": BETWEEN_STEPS},
    ).fetchone()
    return 0 if row is None else int(row[0] or 0)


def withdraw(tx: Transaction, task_id: str, step: str, *, from_time: str = "") -> None:
    """Delete the items that a step has published since `from_time`, and append a reset to each affected stream.

    The caller must have locked the task.
    """
    which = f"{_OF_STEP} AND published_at >= :at"
    given = {"task": task_id, "step": step, "at": from_time}
    streams = tx.execute(
        (
            "SELECT stream, min(number), min(restarts) FROM dura_items INDEXED BY dura_items_step WHERE "  # noqa: S608
            f"{which} GROUP BY stream"
        ),
        given,
    ).fetchall()
    for stream, since, restarts in streams:
        tx.execute(
            f"""
            INSERT INTO dura_items (task_id, number, stream, restarts, step_name, since, published_at)
            SELECT t.task_id, {_LAST} + 1, ?, ?, ?, ?, ? FROM tasks t WHERE t.task_id = ?
            """,  # noqa: S608 - a constant
            (stream, restarts, step, since, tx.now, task_id),
        )
    if streams:
        tx.execute(f"DELETE FROM dura_items INDEXED BY dura_items_step WHERE {which}", given)  # noqa: S608 - constants


def withdraw_after_last_step(tx: Transaction, task_id: str) -> None:
    """Withdraw the items published outside steps after the last outcome that a requeue kept.

    The replay publishes them again.
    """
    # Ignore the outcomes of writes such as `emit`, which may have come after a failure that the requeue
    # deleted.
    (at,) = tx.execute(
        f"SELECT max(updated_at) FROM checkpoints WHERE task_id = ? AND {IS_NO_WRITE}",  # noqa: S608 - a constant
        (task_id,),
    ).fetchone()
    withdraw(tx, task_id, BETWEEN_STEPS, from_time=at or "")


def withdraw_dropped(tx: Transaction, task_id: str) -> None:
    """Withdraw the items of steps whose outcomes a requeue has deleted. The function may never call them again."""
    steps = tx.execute(
        """
        SELECT DISTINCT step_name FROM dura_items INDEXED BY dura_items_step
        WHERE task_id = :task AND restarts = (SELECT restarts FROM tasks WHERE task_id = :task)
            AND since IS NULL AND step_name != ''
        AND step_name NOT IN (SELECT COALESCE(was, checkpoint_name) FROM checkpoints WHERE task_id = :task)
        """,
        {"task": task_id},
    ).fetchall()
    for (step,) in steps:
        withdraw(tx, task_id, step)


def read_page(connection: Connection, task_id: str, stream: str, after: int) -> Page:
    """Return the next page of a stream's rows after the item number `after`.

    Raises:
        TaskNotFound: The task does not exist.
    """
    # This statement is fetched after the rows, so that PostgreSQL gets both in one round trip. It is executed
    # before them, so that the rows include everything up to the last number that it reports.
    found = connection.execute((f"SELECT terminal_at, {_LAST} FROM tasks t WHERE task_id = ?"), (task_id,))  # noqa: S608 - a constant
    rows: list[Any] = connection.execute(
        """
        SELECT number, step_name, since, value, classes
        FROM dura_items WHERE task_id = :task AND number > :after AND stream = :stream
        ORDER BY number LIMIT +:most
        """,
        {"stream": stream, "task": task_id, "after": after, "most": _PAGE},
    ).fetchall()
    if (task := found.fetchone()) is None:
        raise TaskNotFound.of(task_id)
    last, is_full = rows[-1][0] if rows else after, len(rows) == _PAGE
    # This is read after the rows, so that it covers every row that they lack.
    dropped = _dropped(connection, task_id).get(stream, 0) if max(last, task[1]) > KEPT_ITEMS else 0
    return Page(rows, last if is_full else max(last, task[1]), is_full, task[0] is not None, dropped)


def last_numbers(connection: Connection, task_ids: Sequence[str]) -> Mapping[str, int]:
    """Return the number of the latest stream row of each of these tasks, by task id."""
    return dict(
        connection.execute(
            (f"SELECT t.task_id, {_LAST} FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value"),  # noqa: S608 - a constant
            (json.dumps(list(task_ids)),),
        ).fetchall()
    )
