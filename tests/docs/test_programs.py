"""Every program in the documentation runs, and prints what the page says."""

import ast
from pathlib import Path

import pytest

from docs.programs import check_program, has_tests, programs_on, save_files
from docs.support.pages import DOCS, PAGES, ROOT, Block, blocks
from docs.support.pytest_runs import run_pytest

PYTHON = [block for page in PAGES for block in blocks(page, "python")]
SHOWN = {page: blocks(page) for page in PAGES if page not in (DOCS / "tutorial.md", ROOT / "README.md")}
"""The blocks of each page, except for the two pages that other tests follow from top to bottom."""

WITH_TESTS = [page for page in SHOWN if has_tests(SHOWN[page])]
PROGRAMS = [block for page in SHOWN.values() for block in programs_on(page)]
GUIDES = (
    "retries", "undo", "approvals", "sleep-and-recurring", "many-tasks", "limits", "long-steps", "conversations",
    "transactions", "hooks", "testing", "web-application",
)  # fmt: skip
"""The guides to writing tasks."""


@pytest.mark.parametrize("block", PROGRAMS, ids=lambda block: block.name)
def test_program_runs_and_prints_what_the_page_says(block: Block, tmp_path: Path) -> None:
    check_program(block, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("page", WITH_TESTS, ids=lambda page: page.stem)
def test_tests_on_a_page_pass(page: Path, tmp_path: Path) -> None:
    save_files(SHOWN[page], tmp_path)
    run_pytest(tmp_path)


@pytest.mark.parametrize("guide", GUIDES)
def test_guide_has_a_program_whose_outcome_is_checked(guide: str) -> None:
    page = DOCS / "howto" / f"{guide}.md"
    assert page in WITH_TESTS or any(block.prints for block in PROGRAMS if block.page == page)


@pytest.mark.parametrize("block", PYTHON, ids=lambda block: block.name)
def test_block_is_python(block: Block) -> None:
    text = block.text if not block.text.startswith(" ") else f"f(\n{block.text})"
    ast.parse(text)
