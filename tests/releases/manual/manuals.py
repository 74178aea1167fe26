"""The programs of the README, the manual and the examples: those of each release since 2.13.0, and today's.

The frozen pages have the code blocks of their release byte for byte, and the few lines of prose that name a file, an output or a
command. Every frozen file ends in `.txt`, so that no tool formats it, checks it or collects its tests.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from docs.support.pages import PAGES, ROOT, Block, blocks_in
from releases.manual.freezing import SUFFIXES
from releases.manual.upgrade_steps import EDITS, read_changelog, upgraded

FROZEN = {
    folder.name.removeprefix("documented-"): {
        file.relative_to(folder).as_posix().removesuffix(".txt"): file.read_text("utf-8")
        for file in folder.rglob("*.txt")
    }
    for folder in (ROOT / "tests" / "fixtures").glob("documented-*")
}
"""By release, the texts of the frozen files before any upgrade step, by their paths in that release."""


@dataclass(frozen=True)
class Manual:
    """The texts of pages and examples, by their paths in the checkout."""

    name: str
    files: dict[str, str] = field(repr=False)

    def blocks(self, page: str, language: str | None = None) -> list[Block]:
        return blocks_in(self.files[page], ROOT / page, language)

    def block_with(self, page: str, text: str) -> str:
        """The only block of a page that contains a text."""
        [found] = [block.text for block in self.blocks(page) if text in block.text]
        return found

    def saved_as(self, page: str, name: str) -> str:
        """The only block that a page tells the reader to save under a name."""
        [found] = [block.text for block in self.blocks(page) if block.saved_as == name]
        return found

    def save_examples(self, folder: Path) -> Path:
        """Write `examples` into a folder, and return its path."""
        for name, text in self.files.items():
            if name.startswith("examples/"):
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_text(text, "utf-8")
        return folder / "examples"


def manuals(*paths: str):
    """Make the fixture `manual` for the tests of some pages, examples or folders of examples.

    The tests always run on the programs of 2.13.0. They also run on each later manual that has a new one in these paths. If
    today's programs no longer fit the tests, do not change the tests: remove the paths, and test the new programs in `tests/docs`.
    """

    @pytest.fixture(params=manuals_with(*paths), ids=lambda each: each.name)
    def manual(request: pytest.FixtureRequest) -> Manual:
        return request.param

    return manual


def manuals_with(*paths: str) -> list[Manual]:
    """The manual of 2.13.0, and each later one that has a new program in one of these paths."""
    chosen = []
    for manual in (*MANUALS.values(), TODAY):
        if not any(have_same_programs(each, manual, paths) for each in chosen):
            chosen.append(manual)
    return chosen


def have_same_programs(frozen: Manual, other: Manual, paths: tuple[str, ...]) -> bool:
    """Whether the other manual has nothing in these paths that the tests of the frozen one do not run.

    Its examples must be the same. Its pages may have fewer blocks, but must have each frozen line that quotes a
    command or an output.
    """

    def is_same(name: str) -> bool:
        if name not in other.files or not name.endswith(".md"):
            return frozen.files[name] == other.files.get(name)
        prose = re.sub(r"(?ms)^```.*?^```", "", frozen.files[name]).splitlines()
        quoting = {line for line in prose if "`" in line and not line.endswith((".py`:", ".ini`:"))}
        before, now = ({(each.text, each.saved_as) for each in one.blocks(name)} for one in (frozen, other))
        return quoting <= set(other.files[name].splitlines()) and now <= before

    return all(is_same(name) for name in frozen.files if name.startswith(paths))


def _after_upgrade_steps(release: str) -> Manual:
    return Manual(release, upgraded(FROZEN[release], EDITS[release], read_changelog()))


MANUALS = {release: _after_upgrade_steps(release) for release in EDITS}
"""By release, oldest first, the frozen manual after its upgrade steps."""

RELEASED = MANUALS["2.13.0"]

TODAY = Manual(
    "today",
    {
        file.relative_to(ROOT).as_posix(): file.read_text("utf-8")
        for file in (*PAGES, *(ROOT / "examples").rglob("*"))
        if file.suffix in SUFFIXES
    },
)
