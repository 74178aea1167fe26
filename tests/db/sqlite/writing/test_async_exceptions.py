"""Exceptions from `PyThreadState_SetAsyncExc`, which timeout libraries send."""

import subprocess
import sys
from pathlib import Path

from support.stores.stores import rows

PROGRAM = """
import _thread, ctypes, sys
from contextlib import suppress
from dura import DurableEngine

class Timeout(Exception):
    pass

send = ctypes.pythonapi.PyThreadState_SetAsyncExc
send.argtypes = ctypes.c_ulong, ctypes.py_object
engine = DurableEngine(sys.argv[1])

def interrupted(tx):
    tx.execute("CREATE TABLE half_done (value)")
    send(_thread.get_ident(), Timeout)

with suppress(Timeout):
    engine.database.write(interrupted)
engine.spawn_task(name="after", params=None)
engine.close()
"""


def test_a_write_that_such_an_exception_interrupts_is_rolled_back(path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, path], capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert rows(path, "SELECT task_name FROM tasks") == [("after",)]
    assert rows(path, "SELECT name FROM sqlite_master WHERE name = 'half_done'") == []
