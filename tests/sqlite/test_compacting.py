"""Compacting copies the store to a temporary folder, which a container with a read-only root may lack."""

import sqlite3

import pytest

from dura import StoreError
from dura.db.sqlite import upkeep


@pytest.mark.parametrize("has_folder", [False, True])
def test_io_error_names_tmpdir_only_without_a_temporary_folder(engine, tmp_path, monkeypatch, has_folder):
    # SQLite falls back to /tmp, which only a mount namespace could make read-only.
    def fail_to_vacuum(connection, statement, timeout):
        if statement == "VACUUM":
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR, "SQLITE_IOERR"
            raise error

    monkeypatch.setattr(upkeep, "execute_when_free", fail_to_vacuum)
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path if has_folder else tmp_path / "missing"))
    with pytest.raises(StoreError) as failed:
        engine.compact()
    assert ("Set TMPDIR" in str(failed.value)) is not has_folder
