"""Setting an application up after it was made."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from dura import Dura, InvalidValue, TransactionError


def test_an_assigned_retention_is_checked_and_converted(tmp_path: Path) -> None:
    app = Dura(tmp_path / "site.db")
    app.retention = "1h"
    with pytest.raises(InvalidValue, match="Give it a unit"):
        app.retention = 30
    assert app.retention == timedelta(hours=1)
    app.retention = "30s"
    assert app.retention == timedelta(seconds=30)


@pytest.mark.sqlite
def test_an_empty_file_is_refused_while_the_thread_has_a_transaction_on_it(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "site.db")) as connection:
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(TransactionError, match="has a transaction open"):
            _ = Dura(tmp_path / "site.db", adopt=True).engine
