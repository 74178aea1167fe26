"""Stores as SQL scripts, which can be read and compared."""

import gzip
import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

from releases.stores.world import FIXTURES

SCHEMA = "released"
"""The schema that a script for PostgreSQL creates."""


def script_of(store: str) -> str:
    """Return the SQL of a recorded store. `zcat` and `zdiff` show it too."""
    return gzip.decompress((FIXTURES / f"{store}.sql.gz").read_bytes()).decode()


def restore(store: str, address: Path | str) -> None:
    """Put a recorded store at an address."""
    script = script_of(store)
    if "://" in str(address):  # dura 2.0.0, which runs this too, has no `is_server`.
        import psycopg

        url, _, schema = str(address).partition("&schema=")
        with psycopg.connect(url) as server:
            server.execute(f"{script}; ALTER SCHEMA {SCHEMA} RENAME TO {schema}")
    else:
        with closing(sqlite3.connect(address)) as file:
            file.executescript(f"PRAGMA synchronous=OFF; {script}")


def dump_file(path: Path) -> str:
    """Unlike `iterdump`, this keeps the header and the rowids."""
    with closing(sqlite3.connect(path)) as file:
        header = ("auto_vacuum", "journal_mode", "application_id", "user_version")
        lines = [f"PRAGMA {name}={file.execute(f'PRAGMA {name}').fetchone()[0]}" for name in header]
        lines += ["BEGIN", *(sql for (sql,) in file.execute("SELECT sql FROM sqlite_master") if sql)]
        for table, sql in file.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'"):
            rowid = [] if "WITHOUT ROWID" in sql else ["rowid"]
            columns = [*rowid, *(row[1] for row in file.execute(f"PRAGMA table_info({table})"))]
            found = file.execute(
                f"SELECT {', '.join(f'quote({name})' for name in columns)} FROM {table} ORDER BY {columns[0]}"
            )
            if values := ",\n".join(f"({','.join(row)})" for row in found):
                lines.append(f"INSERT INTO {table} ({', '.join(columns)}) VALUES\n{values}")
    return ";\n".join([*lines, "COMMIT;\n"])


def dump_server(url: str) -> str:
    from support.postgres.server import programs

    options = [f"--schema={SCHEMA}", "--no-owner", "--rows-per-insert=1000"]
    script = subprocess.check_output([programs() / "pg_dump", *options, url], encoding="utf-8", timeout=60)
    # Comments, commands of psql, and settings that not every version has.
    return re.sub(r"^(--.*|\\.*|SET \w+_timeout .*|)\n", "", script, flags=re.MULTILINE)
