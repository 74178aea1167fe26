"""Changes of the application's tables happen exactly once, wherever the process is killed."""

import subprocess
import sys

import pytest

from dura import DurableEngine
from faults.crash import transfer
from support.processes import forked
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow]


@pytest.mark.crash
def test_a_transfer_is_ordered_and_booked_once_or_not_at_all(path: Address) -> None:
    if isinstance(path, str):
        # So that the ledger is in the test's own schema. No store is created in the search path, so it comes first.
        DurableEngine(path).close()
        path += f"&options=-csearch_path%3D{path.rpartition('=')[2]}"
    command = [sys.executable, transfer.__file__, path]
    printed = forked.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=100).stdout
    assert set(printed.splitlines()) == {",", "ordered,ordered booked", "ordered booked,ordered booked"}
