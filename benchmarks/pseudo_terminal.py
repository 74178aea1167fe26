"""Runs `dura-tui` on a pseudo-terminal."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

_AT_ONCE: Final = 65_536
_PATIENCE_SECONDS: Final = 60.0

_REST_SECONDS: Final = 0.3
"""A program that uses hardly any processor time for so long has done the work of a key. The task pane follows sooner."""

_READY: Final = "● live".encode()
"""What the title says once the store has been read."""

_MISLEADING: Final = ("NO_COLOR", "TMUX", "PYTHONDONTWRITEBYTECODE")
"""Environment variables that would make the program behave as on another terminal, or slow its start."""


class OpenMonitor:
    """The monitor of a store, which is killed when the block is left."""

    def __init__(self, path: str, *, size: tuple[int, int] = (80, 24), program: Sequence[str] = ()) -> None:
        """`size` is in columns and rows. `program` has the arguments with which Python runs something else than the monitor."""
        self._path, self._size = path, size
        self._program = program or ("-m", "dura_tui", path)

    def __enter__(self) -> Self:
        self._master, slave = pty.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", *reversed(self._size), 0, 0))
        inherited = {name: value for name, value in os.environ.items() if name not in _MISLEADING}
        # The user's own settings must neither count nor change.
        folders = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(Path(self._path).parent))
        self._began = time.perf_counter()
        self._process = subprocess.Popen(
            [sys.executable, *self._program],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env={**inherited, **folders, "TERM": "xterm-256color", "COLORTERM": "truecolor"},
        )
        os.close(slave)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        os.close(self._master)

    def first_screen(self) -> float:
        """Read until the screen shows the store's data. Returns the seconds since the start.

        Raises:
            RuntimeError: It did not in time, or the monitor has ended.
        """
        seen = b""
        while (left := self._began + _PATIENCE_SECONDS - time.perf_counter()) > 0:
            seen += (new := self._read(left))
            if _READY in seen:
                return time.perf_counter() - self._began
            if not new and self._process.poll() is not None:
                break
        raise RuntimeError(f"the monitor never showed its first screen: {seen[-200:]!r}")

    def read_for(self, seconds: float) -> None:
        """Read its output for so long, as a terminal would.

        Raises:
            RuntimeError: The monitor has ended.
        """
        ends = time.perf_counter() + seconds
        while (left := ends - time.perf_counter()) > 0:
            if not self._read(left) and self._process.poll() is not None:
                raise RuntimeError("the monitor has ended")

    def cost_of(self, keys: Sequence[str], pause: float = 0.0) -> float:
        """Press keys, with a pause in seconds after each. Returns the processor time that is used until the program rests.

        Raises:
            RuntimeError: The program has ended, or does not come to rest.
        """
        began = self._rest()
        for key in keys:
            os.write(self._master, key.encode())
            self.read_for(pause)
        return self._rest() - began

    def _rest(self) -> float:
        """Wait until the program rests, and return the processor time that it has used since its start."""
        ends = time.perf_counter() + _PATIENCE_SECONDS
        while time.perf_counter() < ends:
            before = self._processor_time()
            self.read_for(_REST_SECONDS)
            if (after := self._processor_time()) - before < _REST_SECONDS / 100:
                return after
        raise RuntimeError("the program does not come to rest")

    def _processor_time(self) -> float:
        if sys.platform == "linux":
            # This is the id that `clock_getcpuclockid` gives the clock of a process. Python lacks that function.
            return time.clock_gettime(~self._process.pid << 3 | 2)
        else:
            told = subprocess.check_output(["ps", "-o", "time=", "-p", str(self._process.pid)], text=True)
            minutes, seconds = told.split(":")
            return 60 * int(minutes) + float(seconds)

    def _read(self, seconds: float) -> bytes:
        if not select.select([self._master], [], [], seconds)[0]:
            return b""
        try:
            return os.read(self._master, _AT_ONCE)
        except OSError:  # the program has closed the terminal
            return b""
