"""Every program in the documentation runs, and prints what the page says."""

from __future__ import annotations

import ast
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from docs.pages import DOCS, ENVIRONMENT, PAGES, ROOT, Block, blocks
from docs.pytest_runs import run_pytest
from dura import DurableEngine, StoreError
from dura.monitor import Monitor
from support.waiting import can_be_told_to_end, wait_until

TUTORIAL = DOCS / "tutorial.md"
README = ROOT / "README.md"

PYTHON = [block for page in PAGES for block in blocks(page, "python")]
WITH_TESTS = {block.page for block in PYTHON if block.saved_as and block.saved_as.startswith("test_")} - {
    TUTORIAL
}
"""Pages that show the tests of their programs."""

PROGRAMS = [
    block
    for block in PYTHON
    if block.page not in (TUTORIAL, README)
    and not (block.saved_as and block.page in WITH_TESTS)
    and re.search(r"^\w+ = (?:DurableEngine|Dura)\(", block.text, re.MULTILINE)
]
GUIDES = (
    "retries", "undo", "approvals", "sleep-and-recurring", "many-tasks", "limits", "long-steps", "conversations",
    "transactions", "hooks", "testing", "web-application",
)  # fmt: skip
"""The guides to writing tasks."""

_POOL = re.compile(r"\brun_workers?\(|\bapp\.run\(")
_QUIET_SECONDS = 0.6


def printed_after(block: Block) -> str | None:
    """The expected output, if the page has \"It prints:\" after the block."""
    everything = blocks(block.page)
    place = next(number for number, other in enumerate(everything) if other.line == block.line)
    lines = block.page.read_text("utf-8").splitlines()
    end = block.line + block.text.count("\n") + 1
    following = [line for line in lines[end : end + 3] if line]
    if following and following[0].startswith("It prints:"):
        assert everything[place + 1].language == "text", f"{block.name}: no block says what it prints"
        return everything[place + 1].text
    return None


class Program:
    """A program of the documentation, running in its own folder."""

    def __init__(self, text: str, folder: Path, name: str = "program.py") -> None:
        self._pool, self._folder = _POOL.search(text) is not None, folder
        self._printed, self._complaints = folder / "printed", folder / "complaints"
        (folder / name).write_text(text)
        with self._printed.open("w") as out, self._complaints.open("w") as err:
            self.process = subprocess.Popen(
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


@pytest.mark.parametrize("block", PROGRAMS, ids=lambda block: block.name)
def test_program_runs_and_prints_what_the_page_says(block: Block, tmp_path: Path) -> None:
    program = Program(block.text, tmp_path, block.saved_as or "program.py")
    expected = printed_after(block)
    try:
        if expected is not None:
            wait_until(lambda: program.printed() == expected or program.ended())
        program.wait_until_quiet()
    finally:
        program.end()
    if expected is not None:
        assert program.printed() == expected
    check_stores(tmp_path)


@pytest.mark.parametrize("page", sorted(WITH_TESTS), ids=lambda page: page.stem)
def test_tests_on_a_page_pass(page: Path, tmp_path: Path) -> None:
    for block in blocks(page):
        if block.saved_as:
            (tmp_path / block.saved_as).write_text(block.text)
    run_pytest(tmp_path)


@pytest.mark.parametrize("guide", GUIDES)
def test_guide_has_a_program_whose_outcome_is_checked(guide: str) -> None:
    page = DOCS / "howto" / f"{guide}.md"
    assert page in WITH_TESTS or any(printed_after(block) for block in PROGRAMS if block.page == page)


@pytest.mark.parametrize("block", PYTHON, ids=lambda block: block.name)
def test_block_is_python(block: Block) -> None:
    text = block.text if not block.text.startswith(" ") else f"f(\n{block.text})"
    ast.parse(text)
