"""Kills the programs that a supervised process has started, once that process ends. It works only on Linux.

Putting the programs in their own process group would take the terminal from them, and hide them from a signal
to the pool's group. Instead they carry a "mark": the process writes its id into its `RLIMIT_LOCKS`, which
Linux does not enforce. Every descendant inherits that limit, whatever environment it gets and whichever of
its ancestors have ended. A descendant in another session was detached on purpose, and is spared.

The pool's parent process kills the programs. In case the parent is killed first, a shell (the "guard") waits
beside each process, and then runs this file as a script. That is why the file imports only the standard
library.
"""

import os
import resource
import signal
import sys
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final
lazy from subprocess import DEVNULL, PIPE, Popen

assert sys.platform != "win32"

_RLIMIT_LOCKS: Final = 10

_MARK: Final = 0x4455_5241 << 32
"""The base of the mark. A marked process has this value plus the supervised process's id as `RLIMIT_LOCKS`."""

_END_SECONDS: Final = 2.0
"""Seconds to wait for killed programs to exit. A program that takes longer can no longer run its own code."""

_START_SECONDS: Final = 1.0
"""Seconds to wait for a program's command line, which is empty while Linux is still loading the program."""

_CLEANER: Final = b"resource_tracker import main"
"""Text that identifies a "cleaner" by its command line.

A cleaner is the resource tracker of joblib or multiprocessing, which removes shared memory once its users
have ended.
"""

_CLEAN_SECONDS: Final = 2.0
"""Seconds that a resource tracker gets for its cleanup, before it is killed too."""

_POLL_SECONDS: Final = 0.02
"""Seconds between the guard's checks of whether its process has ended.

The guard polls because conda-forge's Python lacks `os.pidfd_open`.
"""

_GUARD: Final = 'trap "" HUP INT TERM; read -r _; exec "$@"'
"""A shell script that runs its arguments when its input ends."""

_RUN_THIS_FILE: Final = (
    "import runpy, sys; sys.path.append(sys.argv.pop(1)); runpy.run_module('kill_orphans', "
    "run_name='__main__')"
)
"""Python code that runs this module from the folder in its first argument.

Unlike the path of a script, that folder may be inside a zipapp.
"""


class Programs:
    """The programs that a child process starts, tracked so that they can be killed when it ends.

    Create this right after starting the child, which must call `mark_programs`.
    """

    def __init__(self, process: int) -> None:
        self._process = process
        self._guard: Popen[bytes] | None = None
        # In a frozen program, `sys.executable` would start the application again.
        if sys.platform == "linux" and not getattr(sys, "frozen", False):
            # Without a guard, for example in an image that has no shell, only the parent ends the programs.
            with suppress(OSError):
                script = [
                    sys.executable,
                    "-I",
                    "-S",
                    "-c",
                    _RUN_THIS_FILE,
                    Path(__file__).parent,
                    process,
                    os.getsid(0),
                    _start_of(process) or 0,
                ]
                self._guard = Popen(
                    ["/bin/sh", "-c", _GUARD, "dura-guard", *map(str, script)],
                    stdin=PIPE,
                    stdout=DEVNULL,
                    stderr=DEVNULL,
                    start_new_session=True,
                )

    def end(self) -> int:
        """Kill the child's programs, wait for them, and return their number. Call this after the child has ended."""
        killed = _kill_marked(self._process, os.getsid(0))
        for program in killed | _end_cleaners(self._process, os.getsid(0)):
            with suppress(ChildProcessError):
                # Reap the program, in case this is a container's process 1, which inherits orphans.
                os.waitpid(program, os.WNOHANG)
        if (guard := self._guard) is not None:
            self._guard = None
            with guard:
                guard.kill()
        return len(killed)


def mark_programs() -> None:
    """Mark all programs that this process starts from now on, so that they can be found and killed later."""
    if sys.platform == "linux":
        with suppress(OSError, ValueError):  # This fails if an administrator has set a hard limit.
            resource.setrlimit(_RLIMIT_LOCKS, (_MARK + os.getpid(), resource.getrlimit(_RLIMIT_LOCKS)[1]))


def end_own_programs() -> None:
    """Kill the programs that this process started, except resource trackers, which clean up after it ends."""
    _kill_marked(os.getpid(), os.getsid(0))


def end_with_descendants(programs: Collection[int]) -> None:
    """Kill the given children and their descendants, except those in another session, and wait for them."""
    found = {pid for pid in programs if _is_attached(pid)}
    others = _marked(os.getpid(), os.getsid(0)) if found else []
    parents = {pid: _parent_of(pid) for pid in others}
    while more := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= more
    _kill(sorted(found))
    _wait_for_end(found, _END_SECONDS)


def _kill(programs: Iterable[int]) -> None:
    for pid in programs:
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def _wait_for_end(programs: Collection[int], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while any(map(_is_running, programs)) and time.monotonic() < deadline:
        time.sleep(0.002)


def _is_attached(pid: int) -> bool:
    with suppress(OSError):
        return os.getsid(pid) == os.getsid(0)
    return False


def _parent_of(pid: int) -> int | None:
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()[1])
    return None


def _kill_marked(process: int, session: int, *, with_cleaners: bool = False) -> set[int]:
    """Kill the programs that `process` started, and return their ids.

    This repeats until none is running, since they may be starting others.
    """
    killed: set[int] = set()
    began = time.monotonic()
    while True:
        lines = {pid: _command_line(pid) for pid in _marked(process, session)}
        found = [pid for pid, line in lines.items() if with_cleaners or _CLEANER not in line]
        is_over = killed.issuperset(found) and not any(map(_is_running, found))
        if is_over or time.monotonic() > began + _END_SECONDS:
            return killed
        if time.monotonic() < began + _START_SECONDS:  # A program that is still loading may be a cleaner.
            found = [pid for pid in found if lines[pid] or not _is_running(pid)]
        _kill(found)
        killed.update(found)
        time.sleep(0.002)


def _end_cleaners(process: int, session: int) -> set[int]:
    """Wait for the resource trackers of `process` to finish, kill the slow ones, and return the ids of all.

    Call this after the other programs of `process` have ended.
    """
    cleaners = {pid for pid in _marked(process, session) if _CLEANER in _command_line(pid)}
    _wait_for_end(cleaners, _CLEAN_SECONDS)
    return cleaners | _kill_marked(process, session, with_cleaners=True)


def _command_line(pid: int) -> bytes:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


def _marked(process: int, session: int) -> list[int]:
    """Return the ids of the programs in `session` that carry the mark of `process`, in ascending order.

    The order matters: a shell script must be killed before it can notice that its command was killed.
    """
    found: list[int] = []
    if sys.platform == "linux":
        with suppress(OSError):
            for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
                with suppress(OSError):  # The process may have ended, or belong to another user.
                    if os.getsid(pid) == session and _has_mark(pid, _MARK + process):
                        found.append(pid)
    return [pid for pid in found if pid != process]


def _has_mark(pid: int, mark: int) -> bool:
    """Whether a process's `RLIMIT_LOCKS` equals `mark`. Raises `OSError` for a process of another user."""
    if hasattr(resource, "prlimit"):  # A Python that was built for an old glibc lacks `prlimit`.
        return bool(resource.prlimit(pid, _RLIMIT_LOCKS)[0] == mark)
    os.kill(pid, 0)
    return b" %d " % mark in Path(f"/proc/{pid}/limits").read_bytes()


def _is_running(pid: int) -> bool:
    return _start_of(pid) is not None


def _start_of(pid: int) -> int | None:
    """Return a process's start time, or None if it has ended. The time reveals a reused process id."""
    with suppress(OSError, IndexError):
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
        return None if fields[0] in b"ZX" else int(fields[19])
    return None


def _guard(process: int, session: int, started: int) -> None:
    """Wait for the end of a process whose parent is gone, and kill its programs."""
    while _start_of(process) == started:
        time.sleep(_POLL_SECONDS)
    _kill_marked(process, session)
    _end_cleaners(process, session)


if __name__ == "__main__":
    _guard(*map(int, sys.argv[1:]))
