"""A store with tasks in every situation, and the ways in which their values can be damaged."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from dura import ClaimedTask, DurableEngine, RetryStrategy, process_task
from dura.db.tables import catalog
from support.stores.clocks import ManualClock
from support.stores.stores import TABLES

DAMAGES: Final = {
    "no UTF-8": "CAST(x'ff' || CAST({column} AS BLOB) AS TEXT)",
    "a BLOB": "CAST({column} AS BLOB)",
    "nothing": "NULL",
    "a number": "7",
    "a large number": "1e300",
    "no JSON": "'no json {{'",
    "other JSON": "'[1]'",
    "no time": "'yesterday'",
    "empty": "''",
}
"""What can stand in place of a value, as SQL."""

_INDEXED: Final = (("tasks", "task_name"), ("tasks", "enqueue_at"), ("waits", "event_name"))

QUEUES: Final = ("default", "mail", "zebra")


@dataclass(frozen=True)
class Scene:
    """The store, and which of its tasks are which."""

    path: Path
    sound: tuple[str, ...]
    victims: tuple[str, ...]


def handle(engine: DurableEngine, task: ClaimedTask) -> Any:
    """Two steps, between which some tasks wait."""
    done = engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: task.params["n"])
    if task.name == "wait":
        engine.wait_for_event(
            run_id=task.run_id, task_id=task.task_id, step_name="answer", event_name="go", timeout_secs=3600
        )
    return [done, engine.checkpoint(task_id=task.task_id, step_name="second", fn=lambda: "ok")]


HANDLERS: Final = {"work": handle, "wait": handle}


def stock(path: Path, clock: ManualClock) -> Scene:
    """Make a store in which sound tasks and victims lie side by side in every situation."""
    engine = DurableEngine(path, clock=clock, synchronous="NORMAL")
    ids: dict[str, list[str]] = {"sound": [], "victim": []}

    def spawn(kind: str, **how: Any) -> str:
        arguments: dict[str, Any] = {
            "name": "work",
            "params": {"n": 1},
            "steps": ["first", "second"],
            "max_attempts": 3,
        } | how
        ids[kind].append(
            engine.spawn_task(**arguments, retry=RetryStrategy(kind="fixed", base_seconds=5)).task_id
        )
        return ids[kind][-1]

    for kind in ids:
        spawn(kind, name="wait", priority=9)
        task = engine.claim_task(worker_id="w")
        assert task is not None
        process_task(engine, handlers=HANDLERS, task=task)
        for reason in ({"type": "Once"}, None):
            spawn(kind, priority=9)
            task = engine.claim_task(worker_id="w", timeout_secs=30)
            assert task is not None
            engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: 1, owner_run_id=task.run_id)
            if reason:
                engine.fail_run(run_id=task.run_id, reason=reason)
    for queue in QUEUES:
        for kind in ("victim", "sound", "victim", "sound"):
            spawn(kind, queue=queue, idempotency_key=f"{kind}{len(ids[kind])}")
        spawn("victim", queue=queue, available_after=timedelta(seconds=60))
        spawn("sound", queue=queue, available_after=timedelta(seconds=60))
    engine.emit_event(event_name="victim", payload={"a": 1}, actor="ann")
    engine.set_state(namespace="victim", key="key", value={"a": 1})
    engine.close()
    return Scene(path, tuple(ids["sound"]), tuple(ids["victim"]))


def loosen(path: Path) -> None:
    """Make the store like an upgraded one of dura 1.3.0: its tables have no CHECKs."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        for table, sql in connection.execute(
            "SELECT name, sql FROM sqlite_master WHERE type = 'table'"
        ).fetchall():
            _rewrite(connection, table, re.sub(r"(?s),\s*CHECK.*\) STRICT", ") STRICT", sql))


def cells(path: Path) -> Iterator[tuple[str, str, str]]:
    """Every column of every table with every damage."""
    with closing(sqlite3.connect(path)) as connection:
        for table in TABLES:
            for _, column, *_ in connection.execute(f"PRAGMA table_info({table})").fetchall():
                for damage in DAMAGES:
                    # SQLite itself calls a file malformed whose indexes of text hold numbers.
                    if "number" not in damage or (table, column) not in _INDEXED:
                        yield table, column, damage


def of_victims(scene: Scene, table: str) -> str:
    """What holds of the victims' rows in a table."""
    marks = ",".join(f"'{task}'" for task in scene.victims)
    own = {"events": "event_name = 'victim'", "state": "namespace = 'victim'"}
    own |= {"dura_rate_slots": "rate_key = 'victim'", "dura_schedules": "name = 'victim'"}
    own |= {"dura_series": "task_name = 'victim'"}
    of_tasks = table == "tasks" or catalog.ALL[table].belongs_to_task
    return own.get(table, f"task_id IN ({marks})" if of_tasks else "true")


def spoil(path: Path, table: str, column: str, damage: str, which: str) -> int:
    """Damage the column where `which` holds, as if the schema forbade nothing. Returns how many values are damaged."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        kept = connection.execute(
            "SELECT rowid, name, sql FROM sqlite_master WHERE name = ?", (table,)
        ).fetchone()
        loose = re.sub(r"(?<!IS )NOT NULL|\bSTRICT\b", "", re.sub(r"\b(TEXT|INTEGER)\b", "BLOB", kept[2]))
        _rewrite(connection, table, loose)
    changed = 0
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("PRAGMA ignore_check_constraints=ON")
        rows = connection.execute(
            f"SELECT rowid FROM {table} WHERE {which} AND {column} IS NOT NULL"
        ).fetchall()
        for row in rows:
            with suppress(sqlite3.IntegrityError):  # a column of unique values
                connection.execute(
                    f"UPDATE {table} SET {column} = {DAMAGES[damage].format(column=column)} WHERE rowid = ?",
                    row,
                )
                changed += 1
        _rewrite(connection, table, kept[2])
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("REINDEX")
    return changed


def _rewrite(connection: sqlite3.Connection, table: str, sql: str) -> None:
    connection.execute("PRAGMA writable_schema=ON")
    connection.execute("UPDATE sqlite_master SET sql = ? WHERE type = 'table' AND name = ?", (sql, table))
    connection.execute("PRAGMA writable_schema=OFF")
