"""Emulates SIGTERM on Windows, where one process cannot send it to another. Importable only on Windows.

Ctrl-Break would need a shared console, and would also end the programs that steps have started. So a process
that handles SIGTERM waits on a semaphore that is named after its id. Only the same user and administrators
can open that semaphore.
"""

from __future__ import annotations

import _thread
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes.wintypes import BOOL, DWORD, HANDLE, LONG, LPCWSTR, LPVOID
from typing import Final

assert sys.platform == "win32"

from dura.base.system.windows import close_handle, function, wait_for_handle  # noqa: E402
from dura.base.system.windows_jobs import with_descendants  # noqa: E402

_create: Final = function("CreateSemaphoreW", HANDLE, LPVOID, LONG, LONG, LPCWSTR)
_open: Final = function("OpenSemaphoreW", HANDLE, DWORD, BOOL, LPCWSTR)
_release: Final = function("ReleaseSemaphore", BOOL, HANDLE, LONG, LPVOID)

_MAY_RELEASE: Final = 0x2
_FOR_EVER: Final = 0xFFFFFFFF
_MAX_REQUESTS: Final = 100


@contextmanager
def taking_requests() -> Iterator[None]:
    """Inside the block, each `request_stop` calls this process's handler of SIGTERM."""
    if not (semaphore := _create(None, 0, _MAX_REQUESTS, _name(os.getpid()))):
        yield
        return
    ended = threading.Event()

    def listen() -> None:
        while wait_for_handle(semaphore, _FOR_EVER) == 0 and not ended.is_set():
            _thread.interrupt_main(signal.SIGTERM)

    listener = threading.Thread(target=listen, name="dura-stop-requests", daemon=True)
    listener.start()
    try:
        yield
    finally:
        ended.set()
        _release(semaphore, 1, None)
        listener.join()
        close_handle(semaphore)


def request_stop(pid: int, times: int = 1) -> bool:
    """Trigger the SIGTERM handler of process `pid`, `times` times, and return whether any process listened.

    If `pid` does not listen, for example because it is a launcher, its first descendant that does is
    signalled.
    """
    for each in with_descendants([pid]):
        if semaphore := _open(_MAY_RELEASE, False, _name(each)):
            for _ in range(times):
                _release(semaphore, 1, None)
            close_handle(semaphore)
            return True
    return False


def _name(pid: int) -> str:
    return f"dura-stop-{pid}"
