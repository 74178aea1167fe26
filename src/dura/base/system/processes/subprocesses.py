"""Starts and kills the child programs of a process, and detects that they have ended."""

import os
import signal
import sys
import threading
from contextlib import suppress
from functools import cache
from typing import Final
lazy from subprocess import PIPE, Popen

if sys.platform == "win32":
    from dura.base.system.win32 import (
        Job,
        Programs,
        end_own_programs,
        end_with_descendants,
        mark_programs,
        request_stop,
    )
else:
    import resource

    from dura.base.system.processes.kill_orphans import (
        Programs,
        end_own_programs,
        end_with_descendants,
        mark_programs,
    )

__all__ = [
    "GuardedProgram",
    "Programs",
    "children",
    "end_own_programs",
    "end_with_descendants",
    "fork_if_first_process",
    "mark_programs",
    "usage",
]

_GUARD: Final = 'read -r _; kill -s TERM "$0"'
"""A shell script that stops the program when its input ends. It reads a pipe that closes when this process dies."""

_FROM_TERMINAL: Final = 0x80
"""`SI_KERNEL`, the `si_code` of a signal that the terminal caused, such as the SIGINT of Ctrl-C."""

if sys.platform == "win32":

    @cache
    def _starts() -> set[str]:
        """Return the audit events by which this process has started programs since the first call.

        An audit hook is needed because Windows keeps no record of a process's children.
        """
        seen: set[str] = set()

        def note(event: str, _: object) -> None:
            if event in {"_winapi.CreateProcess", "os.system", "os.spawn"}:
                seen.add(event)

        sys.addaudithook(note)
        return seen

    def children() -> tuple[bool, bool]:
        """Whether this process may have children, and whether one of them may have ended."""
        return bool(_starts()), bool(_starts())

    def usage() -> object:
        """Return a value that changes when this process first starts a program."""
        return len(_starts())

    class GuardedProgram:
        """A child process, in a Windows job object that kills it if this process is killed."""

        def __init__(self, command: list[str]) -> None:
            from subprocess import CREATE_NEW_PROCESS_GROUP, Popen

            self._process = Popen(command, creationflags=CREATE_NEW_PROCESS_GROUP)
            self._job = Job(is_inherited=False)
            self._job.add(self._process.pid)

        def exit_code(self) -> int | None:
            """Return the exit code; None while the program runs."""
            if (code := self._process.poll()) is not None:
                self._job.close()
            return code

        def ask_to_stop(self, number: int) -> None:  # noqa: ARG002 - all become SIGTERM
            """Ask the program's pool to drain. A program that runs no pool is killed, as SIGTERM would do."""
            if not request_stop(self._process.pid):
                self.kill()

        def kill(self) -> None:
            """Kill the program and its descendants."""
            end_with_descendants([self._process.pid])
            self._process.wait()

else:

    def children() -> tuple[bool, bool]:
        """Whether this process has children, and whether one of them has ended and was not waited for."""
        with suppress(ChildProcessError):
            return True, os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
        return False, False

    def usage() -> object:
        """Return a value that changes whenever this process has reaped a child."""
        return resource.getrusage(resource.RUSAGE_CHILDREN)

    class GuardedProgram:
        """A child process, together with a shell (the guard) that sends it SIGTERM if this process is killed."""

        def __init__(self, command: list[str]) -> None:
            self._process = Popen(command, start_new_session=True)
            try:
                self._guard = Popen(
                    ["/bin/sh", "-c", _GUARD, str(self._process.pid)], stdin=PIPE, start_new_session=True
                )
            except OSError:
                self._process.kill()
                self._process.wait()
                raise

        def exit_code(self) -> int | None:
            """Return the exit code as a shell would; None while the program runs."""
            code = self._process.poll()
            if code is None:
                return None
            if self._guard.returncode is None:
                # Kill the guard at once, or it might later signal another process that reuses the id.
                self._guard.kill()
                self._guard.communicate()
            return code if code >= 0 else 128 - code

        def ask_to_stop(self, number: int) -> None:
            """Send the signal `number` to the program."""
            self._process.send_signal(number)

        def kill(self) -> None:
            """Kill the program's whole process group."""
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


def fork_if_first_process() -> None:
    """If this is process 1 of a container, fork, and return only in the child.

    The parent acts like `tini`: it forwards signals, reaps orphans, and exits with the child's exit code. Linux
    drops the signals for which process 1 has no handler, and makes it the parent of all orphans. A worker cannot
    reap the orphans itself, since it would also take the exit codes of the programs that its steps wait for.
    """
    if sys.platform == "linux" and os.getpid() == 1 and threading.active_count() == 1:
        has_terminal, numbers = os.isatty(0), signal.valid_signals()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
        if (child := os.fork()) == 0:
            if not has_terminal:
                # Leave the parent's process group, or a signal to that group would arrive twice: directly and
                # forwarded.
                os.setpgid(0, 0)
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            return
        while True:
            received = signal.sigwaitinfo(numbers)
            if received.si_signo == signal.SIGCHLD:
                while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                    if ended[0] == child:
                        code = os.waitstatus_to_exitcode(ended[1])
                        os._exit(code if code >= 0 else 128 - code)
            elif not (has_terminal and received.si_code == _FROM_TERMINAL):
                os.kill(child, received.si_signo)
