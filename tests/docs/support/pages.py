"""Reads the pages of the documentation, their code blocks, and their terminal sessions."""

import os
import re
import runpy
import select
import subprocess
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path

from support.processes.terminal import left_on_screen

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"
TOOLS = ROOT / "tools"
PAGES = sorted(
    [*ROOT.glob("*.md"), *DOCS.rglob("*.md"), ROOT / "benchmarks" / "README.md", ROOT / "tests" / "README.md"]
)
PUBLIC_API = runpy.run_path(str(TOOLS / "public_api.py"))
BIN = Path(sys.executable).parent
"""The folder with the installed commands."""

ENVIRONMENT = {
    **os.environ,
    "PATH": f"{BIN}:{os.environ['PATH']}",
    "COLUMNS": "80",
    "LINES": "25",
    "NO_COLOR": "1",
}


@dataclass(frozen=True)
class Block:
    """A fenced code block."""

    page: Path
    line: int
    language: str
    text: str

    saved_as: str | None = None
    """The file that the page tells the reader to save it as, for example with \"Save this as `shop.py`:\"."""

    prints: str | None = None
    """The expected output, if the page has \"It prints:\" after the block."""

    @property
    def name(self) -> str:
        return f"{self.page.relative_to(ROOT)}:{self.line}"


def blocks(page: Path, language: str | None = None) -> list[Block]:
    """The fenced code blocks of a page, in order."""
    return blocks_in(page.read_text("utf-8"), page, language)


def blocks_in(text: str, page: Path, language: str | None = None) -> list[Block]:
    """The fenced code blocks in the text of a page, in order."""
    found: list[Block] = []
    opened: tuple[int, str] | None = None
    lines: list[str] = []
    before = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if opened is None and line.startswith("```"):
            opened, lines = (number, line[3:].strip()), []
        elif opened is not None and line.startswith("```"):
            saved = re.search(r"\bas `([\w/]+\.(?:py|ini))`:$", before)
            found.append(Block(page, opened[0], opened[1], "\n".join(lines) + "\n", saved and saved[1]))
            if before.startswith("It prints:"):
                assert opened[1] == "text", f"{found[-2].name}: no block says what it prints"
                found[-2] = replace(found[-2], prints=found[-1].text)
            opened, before = None, ""
        elif opened is not None:
            lines.append(line)
        elif line:
            before = line
    assert opened is None, f"{page}: a fence is not closed"
    return [block for block in found if language in (None, block.language)]


def session(text: str) -> list[tuple[str, str]]:
    """The commands of a console block, each with its output."""
    found: list[tuple[str, str]] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            found.append((line[2:], ""))
        else:
            command, output = found[-1]
            found[-1] = command, f"{output}{line}\n"
    return found


_MASKS = (
    (r"\b(?:[0-9a-f]{32}|[0-9a-f]{8})\b", "ID"),
    (r"\b\d{4}-\d\d-\d\d\b", "DATE"),
    (r"\b\d\d:\d\d:\d\d\b", "TIME"),
    (r"\b[\w.-]+:\d+:worker_[\w~]*…?", "WORKER"),
    (r"\b\w+:\d+\b", "PROCESS"),
    (r"\b\w+@[\w.-]+(?: \(ssh from [^)]*\))?", "WHO"),
    (r"\b\d+(?:\.\d+)? ?(?:B|kB|MB)\b", "SIZE"),
    (r"\b\d+(?:\.\d+)?(?:ms|s|m|h|d)(?: \d+(?:s|m|h))?\b", "SPAN"),
    (r"\S+/shop\.db", "PATH"),
    (r"Error: .*", "Error: REASON"),
    (r"─+", "─"),
    (r"[▁▂▃▄▅▆▇█]+(?: +[▁▂▃▄▅▆▇█]+)*", "BARS"),
)


def masked(output: str) -> list[list[str]]:
    """The words of each line, sorted, with ids, times and sizes masked, because they differ from run to run."""
    for pattern, name in _MASKS:
        output = re.sub(pattern, name, output)
    return sorted(words for line in output.splitlines() if (words := line.split()))


def on_a_terminal(command: str, folder: Path, exit_code: int = 0) -> str:
    """Run a shell command on a pseudo-terminal, check its exit code, and return its output without colours."""
    reader, writer = os.openpty()
    try:
        process = subprocess.Popen(
            ["bash", "-c", command],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=writer,
            stderr=writer,
            env={**ENVIRONMENT, "TERM": "dumb"},
        )
        shown = b""
        deadline = time.monotonic() + 60
        while process.poll() is None or select.select([reader], [], [], 0)[0]:
            assert time.monotonic() < deadline, f"{command} does not end"
            if select.select([reader], [], [], 0.05)[0]:
                shown += os.read(reader, 65536)
    finally:
        os.close(writer)
        os.close(reader)
    text = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", left_on_screen(shown))
    assert process.returncode == exit_code, f"{command} printed\n{text}"
    return "\n".join(line.rstrip() for line in text.splitlines()) + "\n"
