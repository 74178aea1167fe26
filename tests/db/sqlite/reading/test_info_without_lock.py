"""`info` on a connection of the application."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from dura import Dura


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_info_needs_no_write_lock_and_does_not_spoil_a_later_write(tmp_path: Path, begin: str) -> None:
    app = Dura(tmp_path / "store.db")
    task = app.task(name="idle")(lambda: None)
    with (
        closing(app.engine),
        closing(sqlite3.connect(app.path, timeout=0)) as own,
        closing(sqlite3.connect(app.path)) as other,
    ):
        first, writer = task.spawn(), app.using(own)
        own.execute(begin)
        other.execute("CREATE TABLE notes (text)")
        other.execute("INSERT INTO notes VALUES ('holds the lock')")
        assert writer.info(first.task_id).state == "pending"
        assert own.in_transaction == (begin == "BEGIN")
        other.commit()
        writer.cancel(first)
        assert writer.info(first.task_id).state == "cancelled"
        assert app.info(first.task_id).state == "pending"
