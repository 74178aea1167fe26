"""Programs that tests start, signal and kill, each in its own session, with their logs and ledgers."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes import forked
from support.processes.waiting import OWN_CONSOLE, ask_to_stop, kill, press_ctrl_c, wait_until

POOL_PROGRAM = Path(__file__).with_name("pool_program.py")


class Program:
    """A Python program with the log `FOLDER/log`. It is forked, unless it has a terminal, a `within` or `forks=False`."""

    def __init__(
        self,
        folder: Path,
        *command: str,
        terminal: str | None = None,
        within: tuple[str, ...] = (),
        forks: bool = True,
    ) -> None:
        self._log = folder / "log"
        # The first terminal that the leader of a session opens becomes the terminal of the session.
        shell = [] if terminal is None else ["sh", "-c", f'exec "$0" "$@" < {terminal}']
        start = forked.Popen if forks and not shell and not within else subprocess.Popen
        with self._log.open("a") as log:
            self.process = start(
                [*shell, *within, sys.executable, *command],
                cwd=folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **OWN_CONSOLE,
            )

    @property
    def log(self) -> str:
        return self._log.read_text()

    def wait_for(self, part: str, times: int = 1) -> None:
        """Wait until the log contains `part` so many times."""
        try:
            wait_until(lambda: self.log.count(part) >= times)
        except AssertionError:
            pytest.fail(f"{part!r} is not {times} times in the log:\n{self.log}")

    def interrupt(self) -> None:
        """Send it SIGINT. On Windows that is Ctrl-C, which its other processes get too."""
        if sys.platform == "win32":
            press_ctrl_c(self.process.pid)
        else:
            self.process.send_signal(signal.SIGINT)

    def signal_all(self, number: int) -> None:
        """Send SIGINT or SIGTERM to all its processes. On Windows, only its pool can get SIGTERM."""
        if sys.platform == "win32":
            (press_ctrl_c if number == signal.SIGINT else ask_to_stop)(self.process.pid)
        else:
            os.killpg(self.process.pid, number)

    def processes(self) -> list[int]:
        """Return the ids of the processes that its pool has started."""
        return [int(pid) for pid in re.findall(r"process \d of the pool \(pid (\d+)\) starts", self.log)]

    def wait_until_it_drains(self) -> None:
        """Wait until no process claims any more: the one with an unfinished run has logged it, the others have ended."""
        self.wait_for("shutting down, ")
        wait_until(lambda: sum(map(exists, self.processes())) <= 1)

    def end(self) -> int:
        """Wait until it has ended, and the processes of its pool too. Returns the exit code."""
        code = self.process.wait(60)
        wait_until(lambda: not any(exists(pid) for pid in self.processes()))
        return code

    def kill(self) -> None:
        """Kill it and the processes of its pool."""
        self.process.kill()
        self.process.wait(60)
        for pid in self.processes():
            if exists(pid):
                with suppress(OSError):
                    kill(pid)


class Ledger:
    """What handlers of `pool_program` have noted in a folder, and the tasks whose params name it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir(exist_ok=True)

    def lines(self) -> list[str]:
        """Return the lines without process ids."""
        return [line.split()[0] for line in self._text().splitlines()]

    def pids(self, line: str) -> list[int]:
        """Return the processes that noted this line."""
        return [int(pid) for pid in re.findall(rf"^{line} (\d+)$", self._text(), re.MULTILINE)]

    def wait_for(self, line: str, times: int = 1) -> int:
        """Wait until the line is there so many times. Returns the process that noted the last one."""
        wait_until(lambda: len(self.pids(line)) >= times)
        return self.pids(line)[-1]

    def spawn(self, store: DurableEngine, name: str = "hold", /, **options: object) -> str:
        """Spawn a task that notes here what it does. Returns its id."""
        params = {"folder": str(self.folder), "number": options.pop("number", None)}
        return store.spawn_task(name=name, params=params, **options).task_id  # type: ignore[arg-type]

    def go(self) -> None:
        """Let the handlers that wait go on."""
        (self.folder / "go").touch()

    def _text(self) -> str:
        file = self.folder / "ledger"
        return file.read_text() if file.exists() else ""


def exists(pid: int) -> bool:
    """Whether a process runs, and is not a zombie."""
    if sys.platform == "win32":
        from dura.base.system.win32 import process_presence

        return process_presence(pid) == "alive"
    if sys.platform == "darwin":
        state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, check=False).stdout
        return state.strip()[:1] not in (b"", b"Z")
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False
