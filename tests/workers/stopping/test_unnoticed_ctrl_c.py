"""A signal that comes just before the main thread sleeps does not wake it, and on Windows none does."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.sqlite

# `interrupt_main` leaves the process as such a signal does: noted, while the thread sleeps on.
_PROGRAM = """
import _thread, os, sys, threading, time
import dura.app.client.wait_for_result
from dura import Dura, run_worker

dura.app.client.wait_for_result._HINT_SECONDS = 3600
app = Dura(sys.argv[1])

@app.task
def idle() -> None: ...

def is_waiting():
    frame = sys._current_frames()[threading.main_thread().ident]
    while frame is not None and os.path.basename(frame.f_code.co_filename) == "threading.py":
        frame = frame.f_back
    return os.path.basename(frame.f_code.co_filename) in ("signals.py", "work_signal.py")

def interrupt():
    seen = 0
    while seen < 5:
        seen = seen + 1 if is_waiting() else 0
        time.sleep(0.01)
    _thread.interrupt_main()

handle = idle.options(delay=86_400).spawn()
threading.Thread(target=interrupt, daemon=True).start()
try:
    WAIT
finally:
    print(type(sys.exception()).__name__, flush=True)
    os._exit(0)
"""


@pytest.mark.parametrize(
    "wait",
    [
        "handle.result()",
        "handle.result(timeout=3000)",
        "run_worker(app.engine, handlers={}, worker_id='w', poll_interval=3600, stop_event=threading.Event())",
    ],
)
def test_ctrl_c_ends_a_long_wait_that_it_has_not_woken(ready_file, wait):
    command = [sys.executable, "-c", _PROGRAM.replace("WAIT", wait), str(ready_file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout == "KeyboardInterrupt\n"
