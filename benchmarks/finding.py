"""Measures the processor time of `app.find` in a large store, which it fills by SQL and removes afterwards.

Usage: python -m benchmarks.finding TASKS [ADDRESS]

ADDRESS is that of a PostgreSQL server on this Linux machine, on which a database is created. The server's time is then included.
"""

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import uuid4

from dura import Dura, DurableEngine

SEARCHES: Final[dict[str, dict[str, Any]]] = {
    "one task in 100 matches": {"meta": {"tenant": "t7"}},
    "ten tasks match": {"meta": {"user": "u7"}},
    "unfinished tasks of a user": {"meta": {"user": "u7"}, "state": ["pending", "running", "sleeping"]},
}

_AT: Final = "'2026-01-01T00:00:00.000000+00:00'"

Store = tuple[str, Callable[[], float]]
"""An address, and a clock of processor time."""


def main(tasks: int, server: str | None = None) -> None:
    """Print the median of five searches of each kind, for a page of 20."""
    with _on_server(tasks, server) if server else _in_file(tasks) as (address, clock):
        app = Dura(address)
        with closing(app.engine):
            for title, search in SEARCHES.items():
                found, times = app.find(name="report", limit=20, **search), []
                for _ in range(5):
                    began = clock()
                    app.find(name="report", limit=20, **search)
                    times.append(clock() - began)
                print(f"{title}: {median(times) * 1000:.1f} ms, {len(found)} found")


@contextmanager
def _in_file(tasks: int) -> Iterator[Store]:
    with TemporaryDirectory() as folder:
        path = f"{folder}/store.db"
        DurableEngine(path).close()
        with closing(sqlite3.connect(path)) as connection, connection:
            _fill(connection.execute, tasks)
        yield path, time.process_time


@contextmanager
def _on_server(tasks: int, server: str) -> Iterator[Store]:
    import psycopg

    name = f"finding_{uuid4().hex}"
    address = urlsplit(server)._replace(path=f"/{name}").geturl()
    with psycopg.connect(server, autocommit=True) as admin:

        def clock() -> float:
            sql = "SELECT pid FROM pg_stat_activity WHERE datname = %s AND backend_type = 'client backend'"
            files = [Path(f"/proc/{pid}/schedstat") for (pid,) in admin.execute(sql, (name,))]
            return time.process_time() + sum(int(each.read_text().split()[0]) for each in files) / 1e9

        admin.execute(f"CREATE DATABASE {name}")
        try:
            DurableEngine(address).close()
            with psycopg.connect(address, autocommit=True, options="-c search_path=dura") as connection:
                _fill(connection.execute, tasks)
                connection.execute("VACUUM ANALYZE tasks, runs")
            yield address, clock
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


def _fill(execute: Callable[[str], object], tasks: int) -> None:
    """Each task has 100 bytes of arguments, a tenant and a user. The newest 1,000 are pending, and the others completed."""
    task_id, ended = f"(100000000000 + i) || '7{'0' * 19}'", f"CASE WHEN i <= {tasks - 1000} THEN"
    execute(f"""
        INSERT INTO tasks (task_id, last_attempt_run, task_name, params, state, attempts, enqueue_at, terminal_at, completed_payload, meta)
        WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {tasks})
        SELECT {task_id}, {task_id}, 'report', '"{"x" * 98}"', {ended} 'completed' ELSE 'pending' END, 1, {_AT}, {ended} {_AT} END,
               {ended} 'null' END, '{{"tenant":"t' || (i % 100) || '","user":"u' || (({tasks} - i) % {tasks // 10}) || '"}}'
        FROM n
    """)  # noqa: S608 - numbers
    execute("""
        INSERT INTO runs (run_id, task_id, attempt, state, available_at, started_at, completed_at, result)
        SELECT task_id, task_id, 1, state, enqueue_at, terminal_at, terminal_at, completed_payload FROM tasks
    """)


if __name__ == "__main__":
    main(int(sys.argv[1]), *sys.argv[2:])
