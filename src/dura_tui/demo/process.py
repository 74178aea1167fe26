"""Runs the demo store in a process of its own, as the workers of a real store are.

The monitor loads while the store is being made, and Ctrl-Z stops no worker in the middle of a write. The
process reports on its standard output. It removes the store and ends when its standard input closes, so it
also does that if the monitor is killed.
"""

import gc
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dura.base.system.processes.signals import STOP_SIGNALS, slices
lazy from dura_tui.demo.store import DemoStore

_PROGRESS: Final = "progress"
_READY: Final = "ready"
"""The keywords that begin the demo process's output lines. A percentage or the path follows, as JSON."""


class DemoProcess:
    """The process of a demo store. It starts at once, and must be closed."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            # With -P and PYTHONPATH, the child imports the same modules as this process, and none from the
            # current folder.
            [sys.executable, "-P", "-m", __name__],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        )

    def wait_for_store(self, progress: Callable[[int], object]) -> str:
        """Return the store's path once it is made. Until then, `progress` is called with percentages.

        Raises:
            OSError: The store cannot be made.
        """
        assert self._process.stdout is not None
        last = "its process has ended"
        for line in self._process.stdout:
            word, _, value = line.partition(" ")
            if word == _READY:
                return str(json.loads(value))
            if word == _PROGRESS:
                progress(json.loads(value))
            else:
                last = line.strip()
        raise OSError(f"the demo store cannot be created: {last}")

    def close(self) -> None:
        """End the process, and wait until it has removed the store."""
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()
        self._process.wait()


def main() -> None:
    """Make the store, and keep it working until standard input closes or a signal comes."""
    closed = threading.Event()

    def wait_for_end_of_input() -> None:
        os.read(sys.stdin.fileno(), 1)
        closed.set()

    def report(word: str, value: object) -> None:
        if closed.is_set():
            raise KeyboardInterrupt
        os.write(sys.stdout.fileno(), f"{word} {json.dumps(value)}\n".encode())

    for number in STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)
    threading.Thread(target=wait_for_end_of_input, name="dura-demo-input", daemon=True).start()
    # Disable garbage collection until the store is ready, so that the monitor starts sooner.
    gc.disable()
    demo = DemoStore(lambda share: report(_PROGRESS, int(100 * share)), lambda path: report(_READY, path))
    with suppress(KeyboardInterrupt, BrokenPipeError), demo:
        gc.enable()
        for seconds in slices(None):
            if closed.wait(seconds):
                break


if __name__ == "__main__":
    main()
