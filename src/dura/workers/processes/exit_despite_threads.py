"""Lets the process exit even if tasks have left threads running, which are called "abandoned" here.

Before Python runs the `atexit` handlers, it waits indefinitely for all non-daemon threads and all executor
threads. There is no public way to limit that wait, and `os._exit` would lose the exit code and the program's
own cleanup. So this module wraps `threading._shutdown`, where Python waits: executors join their threads with
a timeout, and the wait for the other threads is interrupted (`base/system/cpython_internals.py`). The exit then
continues as usual. A newer Python may exit differently, so on unknown versions a watchdog ends the process as
a last resort.

Nothing is interrupted unless an abandoned thread outlives the grace period. The program's own threads are
always waited for.

The exit shuts down executors, which breaks runs that are still executing. The wrapper therefore "cuts off"
the runs that have outlived their pools: they can store nothing more, as if the process had been killed.
"""

import atexit
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from dura.base.log import logger_of
from dura.base.system.cpython_internals import give_up_on_threads, is_known_python, wait_for_threads
from dura.db.backend import Backend
from dura.store.claim_state.held_claim import Claim, stop_if_cut_off
from dura.workers.processes.stop_signals import note_kill

logger = logger_of("dura.workers")

_MIN_WAIT_SECONDS: Final = 0.3
"""How long the exit waits for abandoned threads even after the grace period, so that idle executors can end."""

_WATCHDOG: Final = "dura-exit-watchdog"
_WATCHDOG_SECONDS: Final = 30.0
"""Seconds that the watchdog allows for the normal exit, including `atexit` handlers, before forcing it."""

_EXECUTORS: Final = {
    "concurrent.futures.thread": "_threads_queues",
    "concurrent.futures.process": "_threads_wakeups",
    "joblib.externals.loky.process_executor": "_threads_wakeups",
    "loky.process_executor": "_threads_wakeups",
}
"""The modules that join their executors' threads at the exit, with the variables that list the threads."""

_threading: Final[dict[str, Any]] = vars(threading)
_python_shutdown: Final[Callable[[], None]] = _threading.get("_shutdown", lambda: None)
"""The original `threading._shutdown`. If a Python version lacks it, our wrapper is never called either."""

_deadlines: Final[WeakKeyDictionary[threading.Thread, float]] = WeakKeyDictionary()
"""The `time.monotonic` time until which the exit waits for each abandoned thread."""


def abandon_threads(earlier: set[threading.Thread], deadline: float, *, unfinished: bool) -> None:
    """Let the process exit without the threads that the tasks of a pool have left.

    Call it on the thread that ran the pool. On the main thread, it abandons all threads that were started
    while the pool ran, and also the threads of older executors if runs are unfinished. On another thread, it
    abandons only the executor threads that tasks have started, and only if runs are unfinished. The processes
    of an abandoned executor are killed.

    Args:
        earlier: The threads that existed when the pool started.
        deadline: Until when an exit still waits for them, by `time.monotonic`.
        unfinished: Whether the pool has stopped before all its runs had ended.
    """
    alive = set(threading.enumerate())
    of_executors = set(filter(_belongs_to_executor, alive))
    if threading.current_thread() is threading.main_thread():
        left = {thread for thread in alive - earlier if not thread.daemon or thread in of_executors}
        if unfinished:
            # A run can also hang on an executor thread that existed before the pool started.
            left |= of_executors
    else:
        # The pool ran in the background, so some new threads may be the program's own. Threads that tasks
        # started are recognised by the daemon flag, which they inherit from the workers.
        left = {thread for thread in of_executors - earlier if thread.daemon and unfinished}
    if left or unfinished:
        _threading["_shutdown"] = _shutdown
    if left:
        _deadlines.update(dict.fromkeys(left, deadline))
        # Register this last so that it runs before multiprocessing's exit handler, which would wait for the
        # executors' processes.
        atexit.unregister(_kill_executor_processes)
        atexit.register(_kill_executor_processes)
        if not is_known_python() and all(thread.name != _WATCHDOG for thread in alive):
            with suppress(RuntimeError):  # No thread can be started.
                threading.Thread(target=_watch_exit, name=_WATCHDOG, daemon=True).start()


def begin_exit() -> None:
    """Do the exit's bounded wait for abandoned threads now, and kill their executors' processes.

    A multiprocessing child needs this, because it would otherwise wait for those processes first.
    """
    if _abandoned():
        _threading["_shutdown"]()
        _kill_executor_processes()


def _belongs_to_executor(thread: threading.Thread) -> bool:
    return any(
        thread in getattr(sys.modules.get(module), threads, ()) for module, threads in _EXECUTORS.items()
    )


def _abandoned() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread in _deadlines]


def _shutdown() -> None:
    """Wait for threads as Python does, but for the abandoned ones only until their deadline."""
    if not _may_runs_continue():
        _cut_off_runs()
    if not _abandoned():
        _python_shutdown()
        _cut_off_runs()
        return
    _threading["_shutdown"] = _shutdown_again
    for thread in _abandoned():
        _deadlines[thread] = max(_deadlines[thread], time.monotonic() + _MIN_WAIT_SECONDS)
        vars(thread)["join"] = partial(_join, thread)
    # Executors join their threads in these hooks, so run them before the wait that can be interrupted.
    hooks = _threading.get("_threading_atexits", [])
    while hooks:
        hooks.pop()()
    wait_for_threads(_python_shutdown, _is_overdue)
    if left := _abandoned():
        names = ", ".join(thread.name for thread in left)
        logger.warning(
            "the process is exiting without waiting for these threads, which tasks left running: %s", names
        )
    _join_own_threads()


def _may_runs_continue() -> bool:
    """Whether runs that have outlived their pools may store outcomes while Python waits for other threads.

    A thread of the program may be waiting for such a run. That is safe only if the exit breaks no executor.
    """
    others = set(threading.enumerate()) - {threading.current_thread()}
    if _abandoned() or any(map(_belongs_to_executor, others)):
        return False
    return any(not thread.daemon for thread in others)


def _cut_off_runs() -> None:
    Claim.note_process_exit()
    Backend.fence = stop_if_cut_off


def _shutdown_again() -> None:
    """Handle repeated calls of `threading._shutdown`, from a multiprocessing child or the interpreter."""
    if sys._getframe().f_back is None:  # noqa: SLF001 - only the interpreter calls without a frame
        give_up_on_threads()


def _join_own_threads() -> None:
    for thread in set(threading.enumerate()) - {threading.current_thread(), *_abandoned()}:
        if not thread.daemon and thread.is_alive():
            thread.join()


def _watch_exit() -> None:
    """End the process if only abandoned threads are left, and Python keeps waiting for them.

    Exit handlers need the main thread, so unfinished runs are reclaimed as after a crash.
    """
    threading.main_thread().join()
    while _abandoned() and not _is_overdue():
        time.sleep(_MIN_WAIT_SECONDS)
    _join_own_threads()
    time.sleep(_WATCHDOG_SECONDS)
    if _abandoned():
        try:
            logger.error(
                "forcing the process to exit, because threads that tasks left behind are still running"
            )
            sys.stdout.flush()
        finally:
            os._exit(1)


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    """Join an abandoned thread. Only the main thread, which is exiting, gives up at the deadline."""
    if timeout is None and threading.current_thread() is threading.main_thread():
        timeout = min(_deadlines[thread] - time.monotonic(), threading.TIMEOUT_MAX)
    type(thread).join(thread, timeout)


def _is_overdue() -> bool:
    """Whether abandoned threads are alive after their deadline."""
    deadlines = [_deadlines[thread] for thread in _abandoned()]
    return bool(deadlines) and time.monotonic() >= max(deadlines)


def _kill_executor_processes() -> None:
    """Kill the processes of each executor whose thread was abandoned."""
    for thread in filter(_belongs_to_executor, _abandoned()):
        for process in list(getattr(thread, "processes", {}).values()):
            note_kill()
            try:
                process.kill()
            except AttributeError:  # The processes of loky, which joblib uses, do not support `kill`.
                process.terminate()
