"""A store on the server that `benchmarks.postgres` has started: a database of its own, named after the path that a file would have."""

from __future__ import annotations

import hashlib
import os
from typing import Any

import psycopg

from benchmarks.store import Store


class ServerStore(Store):
    """Every system begins with vacuumed tables, fresh statistics, and a checkpoint behind it."""

    def address(self) -> str:
        return _address(_database(self.path))

    def build(self, rows: dict[str, int]) -> None:
        from tests.postgres import bulk_rows  # It imports dura, which the peers do not have.

        self._create("template1")
        with self._opened("FULL"):
            bulk_rows.add(self.address(), rows)
        _execute("VACUUM ANALYZE", _database(self.path))
        _execute("CHECKPOINT")

    def _copy_prepared(self, title: str, make: Any) -> None:
        name = f"{self.system}-{title}"
        template = _database(name)
        if not _execute(f"SELECT 1 FROM pg_database WHERE datname = '{template}'"):  # noqa: S608 - a digest
            _execute(f"CREATE DATABASE {template}")
            make(name)
            _execute("VACUUM ANALYZE", template)
        self._create(template)
        _execute("CHECKPOINT")

    def _create(self, template: str) -> None:
        _execute(f"CREATE DATABASE {_database(self.path)} TEMPLATE {template}")
        self.at_end.callback(_execute, f"DROP DATABASE {_database(self.path)} WITH (FORCE)")


def _database(path: str) -> str:
    return f"store_{hashlib.sha256(path.encode()).hexdigest()[:16]}"


def _address(database: str) -> str:
    return os.environ["DURA_BENCH_SERVER"].replace("/postgres?", f"/{database}?")


def _execute(sql: str, database: str = "postgres") -> list[Any]:
    with psycopg.connect(_address(database), autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []
