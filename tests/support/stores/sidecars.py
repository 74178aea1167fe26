"""Apple's SQLite leaves an empty `-wal` and its `-shm` beside a closed database. Other builds remove both."""

import sqlite3
import tempfile
from contextlib import closing
from functools import cache
from pathlib import Path


def files_in(folder: Path) -> list[str]:
    """The sorted names in a folder, without the files that this SQLite leaves beside every closed database."""
    return sorted(file.name for file in set(folder.iterdir()) - _kept_logs(folder))


def remove_kept_logs(folder: Path) -> None:
    """Make each closed store in a folder a single file."""
    for file in _kept_logs(folder):
        file.unlink(missing_ok=True)


def _kept_logs(folder: Path) -> set[Path]:
    logs = {log for log in folder.glob("*-wal") if _sqlite_keeps_logs() and log.stat().st_size == 0}
    return logs | {log.with_name(log.name.removesuffix("-wal") + "-shm") for log in logs}


@cache
def _sqlite_keeps_logs() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        with closing(sqlite3.connect(Path(folder, "plain.db"))) as connection:
            connection.executescript("PRAGMA journal_mode=wal; CREATE TABLE rows (value)")
        return Path(folder, "plain.db-wal").exists()
