"""Finds the whole programs among the code blocks of a manual, and runs them."""

import re
import signal
import sys
from contextlib import suppress
from pathlib import Path

from docs.support.pages import ENVIRONMENT, Block
from dura import DurableEngine, StoreError
from dura.monitor import Monitor
from support.processes import forked
from support.processes.waiting import can_be_told_to_end, wait_until

_POOL = re.compile(r"\brun_workers?\(|\bapp\.run\(")
_QUIET_SECONDS = 0.6


def has_tests(page: list[Block]) -> bool:
    """Whether a page shows the tests of its programs."""
    return any(block.saved_as and block.saved_as.startswith("test_") for block in page)


def programs_on(page: list[Block]) -> list[Block]:
    """The blocks of a page that open a store, except for the files that the page's own tests import."""
    return [
        block
        for block in page
        if block.language == "python"
        and not (block.saved_as and has_tests(page))
        and re.search(r"^\w+ = (?:DurableEngine|Dura)\(", block.text, re.MULTILINE)
    ]


def save_files(page: list[Block], folder: Path) -> None:
    """Save each block that the page tells the reader to save."""
    for block in page:
        if block.saved_as:
            (folder / block.saved_as).write_text(block.text)


def check_program(block: Block, folder: Path) -> None:
    """Run a program, compare its output with the page, and check its stores."""
    program = Program(block.text, folder, block.saved_as or "program.py")
    try:
        if block.prints is not None:
            wait_until(lambda: program.printed() == block.prints or program.ended())
        program.wait_until_quiet()
    finally:
        program.end()
    if block.prints is not None:
        assert program.printed() == block.prints, f"{block.name} printed\n{program.printed()}"
    check_stores(folder)


class Program:
    """A program of the documentation, running in its own folder."""

    def __init__(self, text: str, folder: Path, name: str = "program.py") -> None:
        self._pool, self._folder = _POOL.search(text) is not None, folder
        self._printed, self._complaints = folder / "printed", folder / "complaints"
        (folder / name).write_text(text)
        with self._printed.open("w") as out, self._complaints.open("w") as err:
            self.process = forked.Popen(
                [sys.executable, "-u", name], cwd=folder, env=ENVIRONMENT, stdout=out, stderr=err
            )

    def printed(self) -> str:
        return self._printed.read_text()

    def complaints(self) -> str:
        return self._complaints.read_text()

    def wait_until_quiet(self) -> None:
        """Wait until it has ended, or until its pool has been idle for a while."""
        if not self._pool:
            self.process.wait(timeout=60)
        wait_until(lambda: self.ended() or self._has_tasks())
        while not self.ended() and self._store_changes():
            pass

    def ended(self) -> bool:
        """Whether it has ended."""
        return self.process.poll() is not None

    def _has_tasks(self) -> bool:
        for path in self._folder.glob("*.db"):
            with Monitor(path) as monitor, suppress(StoreError):
                return bool(monitor.snapshot().totals())
        return False

    def _store_changes(self) -> bool:
        [path] = self._folder.glob("*.db")
        with Monitor(path) as monitor:
            monitor.snapshot()
            try:
                wait_until(lambda: self.ended() or monitor.changed(), within=_QUIET_SECONDS)
            except AssertionError:
                return False
            return True

    def end(self) -> None:
        """Stop it like Ctrl-C, and check that it succeeded."""
        if self._pool:
            wait_until(lambda: self.ended() or can_be_told_to_end(self.process.pid))
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
        try:
            assert self.process.wait(timeout=60) == 0, self.complaints()
        finally:
            self.process.kill()
            self.process.wait()


def check_stores(folder: Path) -> None:
    """Check the stores that a program has created."""
    for path in folder.glob("*.db"):
        engine = DurableEngine(path, create=False)
        assert engine.check() == ()
        engine.close()
