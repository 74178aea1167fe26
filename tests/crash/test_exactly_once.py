"""Changes of the application's tables happen exactly once, wherever the process is killed."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from conftest import rows
from crash import transfer


@pytest.mark.crash
def test_a_transfer_is_ordered_and_booked_once_or_not_at_all(tmp_path: Path) -> None:
    subprocess.run([sys.executable, transfer.__file__, str(tmp_path)], check=True, timeout=100)
    killed, finished = set(), set()
    for path in list(tmp_path.glob("*.db")):
        with closing(transfer.open_store(path, day=2)) as engine:
            killed.add(_ledger(path))
            transfer.work()
            finished.add(_ledger(path))
            assert engine.check() == ()
    assert killed == {"", "ordered", "ordered booked"}
    assert finished == {"", "ordered booked"}


def _ledger(path: Path) -> str:
    return " ".join(entry for (entry,) in rows(path, "SELECT entry FROM ledger"))
