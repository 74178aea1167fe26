"""SQLite's plans for the statements of a view."""

import re
import sqlite3
from collections.abc import Callable, Generator
from contextlib import closing
from pathlib import Path

from dura.db.connection import Row, Values
from dura.db.read_transaction import ReadTransaction
from dura.db.sqlite.monitor_reader import FileReadTransaction
from dura.db.sqlite.read_only_connection import Reader
from dura.monitor.snapshot import Memory, snapshot
from dura.records import StoreFile, Want
from support.stores.clocks import ManualClock

Plans = dict[str, list[str]]


class Recording(FileReadTransaction):
    """A look that remembers what it asked."""

    asked: dict[str, Values]

    def stream(self, sql: str, values: Values = ()) -> Generator[Row]:
        self.asked[sql] = values
        return super().stream(sql, values)


def plans(path: Path, clock: ManualClock, view: Callable[[ReadTransaction], object]) -> Plans:
    """Each statement that the view runs, with the lines of its plan."""

    def explain(connection: sqlite3.Connection, file: StoreFile) -> Plans:
        with closing(Recording(connection, file, clock())) as look:
            look.asked = {}
            view(look)
            return {
                sql: [row["detail"] for row in connection.execute(f"EXPLAIN QUERY PLAN {sql}", values)]
                for sql, values in look.asked.items()
            }

    with closing(Reader(str(path))) as reader:
        return reader.read(explain)


def wanted(want: Want) -> Callable[[ReadTransaction], object]:
    return lambda look: snapshot(look, want, Memory())


def scans(found: Plans) -> list[str]:
    """Steps that walk a whole table; walking a partial index, which LIMIT ends, is none."""
    walked = []
    for lines in found.values():
        derived = {line.split()[-1] for line in lines if line.startswith(("CO-ROUTINE", "MATERIALIZE"))}
        for line in lines:
            step = re.match(r"SCAN (?:main\.)?(\w+)(.*)", line)
            if step is None or step[1] in derived or " VIRTUAL TABLE" in step[2]:
                continue
            if step[1] in (
                "tasks",
                "runs",
                "checkpoints",
                "dura_calls",
                "dura_failed_calls",
                "dura_series",
                "a",
                "t",
                "r",
                "c",
                "f",
            ) and not re.match(
                " USING (COVERING )?INDEX runs_(pending|running|sleeping)| USING INDEX runs_", step[2]
            ):
                walked.append(line)
    return walked
