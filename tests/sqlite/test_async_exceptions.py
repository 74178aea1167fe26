"""Exceptions from `PyThreadState_SetAsyncExc`, which Python 3.11 may deliver to a thread that their target has just started."""

import subprocess
import sys
from pathlib import Path

from support.stores import rows

PROGRAM = """
import _thread, ctypes, operator, sys, threading
from contextlib import suppress
from functools import partial

class Timeout(Exception):
    pass

start, send = _thread.start_new_thread, ctypes.pythonapi.PyThreadState_SetAsyncExc
send.argtypes = ctypes.c_ulong, ctypes.py_object
started = []

def start_with_pending_exception(function, arguments):
    # The new thread sends the exception to itself. No Python code runs between that and the function.
    started.append(function)
    function = start if function is start_with_pending_exception else function
    hit = partial(next, map(send, iter(_thread.get_ident, None), [Timeout]))
    return start(list, (map(operator.call, [hit, partial(function, *arguments)]),))

_thread.start_new_thread = start_with_pending_exception
from dura import DurableEngine

engine = DurableEngine(sys.argv[1])

def interrupted(tx):
    tx.execute("CREATE TABLE half_done (value)")
    send(_thread.get_ident(), Timeout)

with suppress(Timeout):
    engine.database.write(interrupted)
engine.spawn_task(name="after", params=None)
engine.close()
assert started
"""


def test_a_second_exception_cannot_stop_the_clean_up_after_the_first(path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, path], capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert rows(path, "SELECT task_name FROM tasks") == [("after",)]
    assert rows(path, "SELECT name FROM sqlite_master WHERE name = 'half_done'") == []
