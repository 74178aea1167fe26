"""Every program in the documentation runs, and prints what the page says."""

from __future__ import annotations

import ast
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from docs.pages import DOCS, ENVIRONMENT, PAGES, ROOT, Block, blocks
from dura import DurableEngine, StoreError
from dura.monitor import Monitor
from dura.testing import Sandbox
from support.stores import Address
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


def run_pytest(folder: Path) -> None:
    """Run the tests in a folder. Warnings are errors."""
    options = [
        "-q",
        "-p",
        "no:cacheprovider",
        *("-p", "no:langsmith_plugin"),  # It comes with LangGraph, and is slow to import.
        "-W",
        "error",
        "-o",
        "asyncio_default_fixture_loop_scope=function",
    ]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.sampled(every=2)
@pytest.mark.crash
@pytest.mark.parametrize(("answer", "printed"), [("yes", "shipping o1\n"), ("no", "refunding o1\n")])
def test_readme_example_survives_a_kill_and_takes_an_answer(
    answer: str, printed: str, tmp_path: Path, path: Address
) -> None:
    [program] = blocks(README, "python")
    assert program.saved_as == "shop.py"
    engine, text = DurableEngine(path), program.text.replace("shop.db", str(path))

    def asked() -> list[str]:
        """The ids of tasks that ask something."""
        ids = engine.database.read(lambda store: store.execute("SELECT task_id FROM tasks").fetchall())
        return [task_id for (task_id,) in ids if engine.open_questions(task_id)]

    first = Program(text, tmp_path, "shop.py")
    try:
        wait_until(lambda: asked() and engine.task_counts_by_state() == {"sleeping": 1})
    finally:
        first.process.kill()
        first.process.wait()
    [task_id] = asked()
    assert first.printed() == f"order o1 is pending, and has the ID {task_id}\ncharging o1\n"

    second = Program(text, tmp_path, "shop.py")
    try:
        wait_until(second.printed)
        real = {"shop.db": str(path), "ID": task_id, "no": answer}
        for line in blocks(README, "sh")[1].text.splitlines():
            command = [real.get(word, word) for word in shlex.split(line, comments=True)]
            subprocess.run(command, cwd=tmp_path, env=ENVIRONMENT, check=True, capture_output=True)
        ended = {"yes": {"completed": 1}, "no": {"failed": 1}}[answer]
        wait_until(lambda: not asked() and engine.task_counts_by_state() == ended)
        second.end()
        assert second.printed() == f"order o1 is sleeping, and has the ID {task_id}\n{printed}"
        assert "Traceback" not in second.complaints()
        assert engine.check() == ()
    finally:
        second.process.kill()
        second.process.wait()
        engine.close()


@pytest.mark.parametrize(("answer", "effect"), [("again", "shipping"), ("fail", "refunding")])
def test_readme_example_asks_after_five_attempts_in_an_outage(answer: str, effect: str) -> None:
    calls: list[str] = []

    def call_service(what: str, number: str) -> None:
        calls.append(what)
        if what == "shipping" and calls.count(what) <= 5:
            raise ConnectionError(number)

    names: dict[str, Any] = {"__name__": "shop", "print": call_service}
    exec(blocks(README, "python")[0].text, names)
    with Sandbox() as sandbox:
        placed = names["order"].spawn("o1")
        sandbox.drain()
        names["app"].answer(placed, True)
        sandbox.advance(days=1)
        assert calls == ["charging", *["shipping"] * 5]
        names["app"].answer(placed, answer)
        sandbox.drain()
    assert calls[6:] == [effect]


@pytest.mark.parametrize("block", PYTHON, ids=lambda block: block.name)
def test_block_is_python(block: Block) -> None:
    text = block.text if not block.text.startswith(" ") else f"f(\n{block.text})"
    ast.parse(text)
