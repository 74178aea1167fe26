"""Compacting copies the store to a temporary folder, which a container with a read-only root may lack."""

import sqlite3

import pytest

from dura import StoreError
from dura.db.sqlite import check_and_compact


def test_io_error_names_tmpdir(engine, monkeypatch):
    # SQLite falls back to /tmp, which only a mount namespace could make read-only.
    def fail_to_vacuum(connection, statement, timeout):
        if statement == "VACUUM":
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR, "SQLITE_IOERR"
            raise error

    monkeypatch.setattr(check_and_compact, "execute_when_free", fail_to_vacuum)
    with pytest.raises(StoreError, match="Set TMPDIR"):
        engine.compact()
