"""Runs `dura-tui` on a pseudo-terminal of 80x24."""

from __future__ import annotations

import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time
from pathlib import Path
from types import TracebackType
from typing import Final, Self

_AT_ONCE: Final = 65_536
_PATIENCE_SECONDS: Final = 60.0

_READY: Final = "● live".encode()
"""What the title says once the store has been read."""

_MISLEADING: Final = ("NO_COLOR", "TMUX", "PYTHONDONTWRITEBYTECODE")
"""Environment variables that would make the program behave as on another terminal, or slow its start."""


class OpenMonitor:
    """The monitor of a store, which is killed when the block is left."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __enter__(self) -> Self:
        self._master, slave = pty.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        inherited = {name: value for name, value in os.environ.items() if name not in _MISLEADING}
        # The user's own settings must neither count nor change.
        folders = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_STATE_HOME"), str(Path(self._path).parent))
        self._began = time.perf_counter()
        self._process = subprocess.Popen(
            [sys.executable, "-m", "dura_tui", self._path],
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

    def _read(self, seconds: float) -> bytes:
        if not select.select([self._master], [], [], seconds)[0]:
            return b""
        try:
            return os.read(self._master, _AT_ONCE)
        except OSError:  # the program has closed the terminal
            return b""
