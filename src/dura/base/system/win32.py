"""Calls of Windows' API that the standard library does not offer. It can be imported only on Windows.

A supervised process joins a job object that is named after its id. Its programs inherit the job, unless they
are started with `CREATE_BREAKAWAY_FROM_JOB`. The process and its parent both keep the job open, and Windows
kills the remaining members when both have ended.

One process cannot send SIGTERM to another. Ctrl-Break would need a shared console, and would also end the
programs that steps have started. So a process that handles SIGTERM waits on a semaphore that is named after
its id. Only the same user and administrators can open that semaphore.
"""

import _thread
import ctypes
import os
import signal
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from ctypes import byref, c_size_t, c_uint64, sizeof
from ctypes.wintypes import BOOL, DWORD, HANDLE, LONG, LPCWSTR, LPVOID, WCHAR
from typing import Any, ClassVar, Final

assert sys.platform == "win32"


_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)


def function(name: str, result: Any, *arguments: Any) -> Any:
    """Return a function of kernel32 with these types. Without them, ctypes would cut handles to 32 bits."""
    return ctypes.WINFUNCTYPE(result, *arguments, use_last_error=True)((name, _kernel))


open_process: Final = function("OpenProcess", HANDLE, DWORD, BOOL, DWORD)
close_handle: Final = function("CloseHandle", BOOL, HANDLE)
wait_for_handle: Final = function("WaitForSingleObject", DWORD, HANDLE, DWORD)

SYNCHRONIZE: Final = 0x100000
_ACCESS_DENIED: Final = 5


def process_presence(pid: int) -> str:
    """Return whether a process is `alive` or `gone`, or `unknown` if `pid` is out of range.

    Opening it is not enough, because an ended process can be opened as long as somebody has a handle to it.
    """
    if pid > 0xFFFFFFFF:
        return "unknown"
    if not (process := open_process(SYNCHRONIZE, False, pid)):
        return "alive" if ctypes.get_last_error() == _ACCESS_DENIED else "gone"
    try:
        return "alive" if wait_for_handle(process, 0) else "gone"
    finally:
        close_handle(process)


_snapshot: Final = function("CreateToolhelp32Snapshot", HANDLE, DWORD, DWORD)
_next_process: Final = function("Process32NextW", BOOL, HANDLE, LPVOID)
_first_process: Final = function("Process32FirstW", BOOL, HANDLE, LPVOID)
_times: Final = function("GetProcessTimes", BOOL, HANDLE, LPVOID, LPVOID, LPVOID, LPVOID)
_memory: Final = function("K32GetProcessMemoryInfo", BOOL, HANDLE, LPVOID, DWORD)
_terminate: Final = function("TerminateProcess", BOOL, HANDLE, DWORD)
_create_job: Final = function("CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_set_job: Final = function("SetInformationJobObject", BOOL, HANDLE, DWORD, LPVOID, DWORD)
_query_job: Final = function("QueryInformationJobObject", BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_assign: Final = function("AssignProcessToJobObject", BOOL, HANDLE, HANDLE)

_END_SECONDS: Final = 2.0
"""How long to wait for killed programs."""

_KILLED: Final = 128 + 9
"""The exit code given to killed programs, which is what a shell reports for SIGKILL."""

_ALL_PROCESSES: Final = 0x2
_MAY_TERMINATE: Final = 0x1
_MAY_SET_QUOTA: Final = 0x100
_MAY_QUERY: Final = 0x1000
_MEMBERS: Final = 3
_LIMITS: Final = 9
_CHILDREN_MAY_LEAVE: Final = 0x800
_CHILDREN_LEAVE: Final = 0x1000
_KILLS_ON_CLOSE: Final = 0x2000


class _ProcessEntry(ctypes.Structure):
    """PROCESSENTRY32W."""

    _fields_: ClassVar[Any] = (
        *(("size", DWORD), ("usage", DWORD), ("pid", DWORD), ("heap", c_size_t), ("module", DWORD)),
        *(("threads", DWORD), ("parent", DWORD), ("priority", LONG), ("flags", DWORD), ("file", WCHAR * 260)),
    )


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_: ClassVar[Any] = (
        *(("times", c_uint64 * 2), ("flags", DWORD), ("working_set", c_size_t * 2), ("processes", DWORD)),
        *(("affinity", c_size_t), ("classes", DWORD * 2)),
    )


class _Limits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_: ClassVar[Any] = (("basic", _BasicLimits), ("io", c_uint64 * 6), ("memory", c_size_t * 4))


class _Members(ctypes.Structure):
    """JOBOBJECT_BASIC_PROCESS_ID_LIST."""

    _fields_: ClassVar[Any] = (("assigned", DWORD), ("listed", DWORD), ("pids", c_size_t * 1024))


class _MemoryCounters(ctypes.Structure):
    """PROCESS_MEMORY_COUNTERS."""

    _fields_: ClassVar[Any] = (
        ("size", DWORD),
        ("faults", DWORD),
        ("peak", c_size_t),
        ("now", c_size_t),
        ("pools", c_size_t * 4),
        ("private", c_size_t),
        ("private_peak", c_size_t),
    )


class Job:
    """A Windows job object: a group of processes that are killed when the last handle to the job is closed.

    If Windows refuses to create the job, this object stays empty.
    """

    def __init__(self, name: str | None = None, *, is_inherited: bool) -> None:
        self._handle = _create_job(None, name)
        leaving = _CHILDREN_MAY_LEAVE if is_inherited else _CHILDREN_LEAVE
        limits = _Limits(_BasicLimits(flags=_KILLS_ON_CLOSE | leaving))
        _set_job(self._handle, _LIMITS, byref(limits), sizeof(limits))

    def add(self, pid: int) -> None:
        """Put a process into the job."""
        with _opened(pid, _MAY_TERMINATE | _MAY_SET_QUOTA) as process:
            _assign(self._handle, process)

    def kill_except(self, spared: int) -> int:
        """Kill all processes in the job except `spared`, and return their number.

        This repeats until none is running, since they may be starting others.
        """
        killed, deadline = {spared}, time.monotonic() + _END_SECONDS
        while time.monotonic() < deadline and (found := [pid for pid in self._pids() if pid not in killed]):
            _kill(sorted(found, key=_started_at), deadline)
            killed.update(found)
        return len(killed) - 1

    def close(self) -> None:
        """Close this process's handle to the job."""
        if self._handle:
            close_handle(self._handle)
        self._handle = None

    def _pids(self) -> list[int]:
        members = _Members()
        if self._handle:  # Without a handle, Windows would list the job that this process itself is in.
            _query_job(self._handle, _MEMBERS, byref(members), sizeof(members), None)
        return list(members.pids[: members.listed])


class Programs:
    """The programs that a child process starts, tracked so that they can be killed when it ends.

    Create this right after starting the child, which must call `mark_programs`.
    """

    def __init__(self, process: int) -> None:
        self._process, self._job = process, _job_of(process)

    def end(self) -> int:
        """Kill the child's programs, wait for them, and return their number. Call this after the child has ended."""
        count = self._job.kill_except(self._process)
        self._job.close()
        return count


def mark_programs() -> None:
    """Join a job object, so that all programs that this process starts from now on can be killed later."""
    _job_of(os.getpid()).add(os.getpid())  # The job's handle stays open until the process ends.


def end_own_programs() -> None:
    """Kill the programs that this process started."""
    job = _job_of(os.getpid())
    job.kill_except(os.getpid())
    job.close()


def end_with_descendants(programs: Collection[int]) -> None:
    """Kill the given child processes and their descendants, and wait until they have ended."""
    _kill(with_descendants(programs), time.monotonic() + _END_SECONDS)


def _job_of(process: int) -> Job:
    return Job(f"dura-programs-{process}", is_inherited=True)


def _kill(pids: list[int], deadline: float) -> None:
    """Kill processes in the given order, and wait for them until `deadline`.

    The order matters: a script must be killed before it can notice that its command was killed.
    """
    with ExitStack() as stack:
        opened = [stack.enter_context(_opened(pid, _MAY_TERMINATE | SYNCHRONIZE)) for pid in pids]
        for process in filter(None, opened):
            _terminate(process, _KILLED)
        for process in filter(None, opened):
            wait_for_handle(process, max(int(1000 * (deadline - time.monotonic())), 0))


@contextmanager
def _opened(pid: int, access: int) -> Iterator[int | None]:
    process = open_process(access, False, pid)
    try:
        yield process
    finally:
        if process:
            close_handle(process)


def with_descendants(pids: Iterable[int]) -> list[int]:
    """Return the given process ids and those of their descendants, with parents before their children."""
    children = defaultdict(list)
    snapshot, entry = _snapshot(_ALL_PROCESSES, 0), _ProcessEntry(size=sizeof(_ProcessEntry))
    has_more = _first_process(snapshot, byref(entry))
    while has_more:
        children[entry.parent].append(entry.pid)
        has_more = _next_process(snapshot, byref(entry))
    close_handle(snapshot)
    found = list(pids)
    for pid in found:
        # An orphan keeps its dead parent's id, which a later process may reuse. So compare the start times.
        if since := _started_at(pid):
            found += [child for child in children.pop(pid, ()) if _started_at(child) >= since]
    return found


def _started_at(pid: int) -> int:
    """Return a process's creation time as a Windows FILETIME, or 0 if it is unknown."""
    times = [c_uint64() for _ in range(4)]
    with _opened(pid, _MAY_QUERY) as process:
        return times[0].value if process and _times(process, *map(byref, times)) else 0


def working_set(pid: int) -> int | None:
    """Return a process's resident bytes, capped at its private allocation, or None if that is unknown."""
    counters = _MemoryCounters()
    with _opened(pid, _MAY_QUERY) as process:
        if not (process and _memory(process, byref(counters), sizeof(counters))):
            return None
    return int(min(counters.now, counters.private or counters.now))


_create_semaphore: Final = function("CreateSemaphoreW", HANDLE, LPVOID, LONG, LONG, LPCWSTR)
_open_semaphore: Final = function("OpenSemaphoreW", HANDLE, DWORD, BOOL, LPCWSTR)
_release_semaphore: Final = function("ReleaseSemaphore", BOOL, HANDLE, LONG, LPVOID)

_MAY_RELEASE: Final = 0x2
_FOR_EVER: Final = 0xFFFFFFFF
_MAX_REQUESTS: Final = 100


@contextmanager
def taking_requests() -> Iterator[None]:
    """Inside the block, each `request_stop` calls this process's handler of SIGTERM."""
    if not (semaphore := _create_semaphore(None, 0, _MAX_REQUESTS, _semaphore_name(os.getpid()))):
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
        _release_semaphore(semaphore, 1, None)
        listener.join()
        close_handle(semaphore)


def request_stop(pid: int, times: int = 1) -> bool:
    """Trigger the SIGTERM handler of process `pid`, `times` times, and return whether any process listened.

    If `pid` does not listen, for example because it is a launcher, its first descendant that does is
    signalled.
    """
    for each in with_descendants([pid]):
        if semaphore := _open_semaphore(_MAY_RELEASE, False, _semaphore_name(each)):
            for _ in range(times):
                _release_semaphore(semaphore, 1, None)
            close_handle(semaphore)
            return True
    return False


def _semaphore_name(pid: int) -> str:
    return f"dura-stop-{pid}"
