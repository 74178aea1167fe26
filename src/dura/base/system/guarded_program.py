"""Runs a child program that gets no Ctrl-C from the terminal, and does not outlive this process."""

from __future__ import annotations

import os
import signal
import sys
from typing import Final

_GUARD: Final = 'read -r _; kill -s TERM "$0"'
"""A shell script that stops the program when its input ends. It reads a pipe that closes when this process dies."""

if sys.platform == "win32":
    from dura.base.system.windows_jobs import Job, end_with_descendants
    from dura.base.system.windows_stopping import request_stop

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

    class GuardedProgram:
        """A child process, together with a shell (the guard) that sends it SIGTERM if this process is killed."""

        def __init__(self, command: list[str]) -> None:
            from subprocess import PIPE, Popen  # Imported lazily, since every pool imports this module.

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
