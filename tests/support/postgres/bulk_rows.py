"""Fills a store on a server by SQL, with the rows that the engine would have left."""

from collections.abc import Mapping
from contextlib import closing
from typing import Final

from dura import DurableEngine
from dura.db.postgres.connect import Server
from dura.db.postgres.connection import LONG_ANSWER_SECONDS
from dura.db.tables import task_counters

_FAR: Final = "'2099' || substr(at, 5)"
_BEGUN: Final = {"claimed_by": "'bulk'", "claim_token": "1", "started_at": "at"}

_COLUMNS: Final[dict[str, tuple[dict[str, str], dict[str, str]]]] = {
    "pending": ({}, {"priority": "-1"}),
    "sleeping": ({}, {"available_at": _FAR, "sleep_cause": "'event'", "wake_event": "'paid:' || task"}),
    "completed": (
        {"first_started_at": "at", "terminal_at": "at", "completed_payload": "'null'"},
        {**_BEGUN, "completed_at": "at", "result": "'null'"},
    ),
    "failed": (
        {"first_started_at": "at", "terminal_at": "at", "idempotency_key": "task", "has_items": "1"},
        {
            **_BEGUN,
            "failed_at": "at",
            "error_type": "'OSError'",
            "failure_reason": """'{"type":"OSError","message":"no"}'""",
        },
    ),
}
"""What is special about a task, and about its run, by their state."""

_BELONGINGS: Final = {
    "sleeping": [f"INSERT INTO waits SELECT run, 'pay', task, 'paid:' || task, {_FAR} FROM made"],
    "failed": [
        "INSERT INTO checkpoints SELECT task, 'pay', '1', run, at FROM made",
        "INSERT INTO dura_calls (task_id, step_name, failures, reason) SELECT task, 'pay', 1, 'no' FROM made",
        "INSERT INTO dura_failed_calls SELECT task, 1, run, 'pay', 1, at, at, '{}' FROM made",
        "INSERT INTO dura_discrepancies SELECT task, 'unread_message', '', 0, at FROM made",
        "INSERT INTO dura_messages SELECT task, 1, 't', 'a', at, NULL, NULL, NULL, NULL, NULL, '1' FROM made",
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, updated_at, kind) SELECT task, 'next', '1', at, 'message' FROM made",
        "INSERT INTO dura_messages SELECT task, 2, 'u', 'b', at, NULL, at, 'next', NULL, NULL, '1' FROM made",
        "INSERT INTO dura_items SELECT task, 1, 's', 0, 'pay', NULL, NULL, at, '1' FROM made",
        "INSERT INTO events SELECT 'paid:' || task, '1', at FROM made",
        "INSERT INTO state SELECT 'orders', task, '1', at FROM made",
    ],
}


def add(address: str, rows: Mapping[str, int]) -> None:
    """Add so many tasks in each state, once. They were spawned in 2025, one per second.

    Pending tasks have a low priority. Sleeping ones wait for an event until 2099. Each failed one has left steps, messages, an item, an
    event and a key.
    """
    server, done = Server(address), 0
    with closing(server.connect()) as connection:
        connection.answer_seconds = LONG_ANSWER_SECONDS
        connection.execute_script(f"SET search_path = {server.schema}; SET jit = off; BEGIN")
        for state, count in rows.items():
            both = {"task_id": "task", "state": f"'{state}'"}
            task = {
                "task_name": "'plain'",
                "params": "'0'",
                "attempts": "1",
                "enqueue_at": "at",
                "last_attempt_run": "run",
            }
            run = {"run_id": "run", "attempt": "1", "available_at": "at"}
            statements = [
                f"""
                CREATE TEMP TABLE made AS
                SELECT lpad(to_hex(2 * i), 32, '0') AS task, lpad(to_hex(2 * i + 1), 32, '0') AS run,
                       time_text(timestamptz '2025-01-01 00:00+00' + make_interval(secs => i)) AS at
                FROM generate_series({done + 1}, {done + count}) i
                """,
                _insert("tasks", both | task | _COLUMNS[state][0]),
                _insert("runs", both | run | _COLUMNS[state][1]),
                *_BELONGINGS.get(state, ()),
                "DROP TABLE made",
            ]
            connection.execute_script(";".join(statements))
            done += count
        connection.commit()
    with closing(DurableEngine(address)) as engine:
        engine.database.write(task_counters.rebuild)


def _insert(table: str, values: Mapping[str, str]) -> str:
    return f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())} FROM made"
