"""Every whole program in the manual of 2.13.0 runs, and prints what its page said."""

import pytest

from docs.programs import check_program, has_tests, programs_on, save_files
from docs.pytest_runs import run_pytest
from released.documented.manuals import RELEASED

PAGES = {
    name: RELEASED.blocks(name)
    for name in sorted(RELEASED.files)
    if name.endswith(".md") and name not in ("README.md", "docs/tutorial.md")  # They have tests of their own.
}
PROGRAMS = [block for page in PAGES.values() for block in programs_on(page)]
WITH_TESTS = [name for name, page in PAGES.items() if has_tests(page)]


@pytest.mark.parametrize("block", PROGRAMS, ids=lambda block: block.name)
def test_program_runs_and_prints_what_the_page_said(block, tmp_path):
    check_program(block, tmp_path)


@pytest.mark.parametrize("page", WITH_TESTS)
def test_tests_on_a_page_pass(page, tmp_path):
    save_files(PAGES[page], tmp_path)
    run_pytest(tmp_path)


def test_the_runner_finds_every_program_output_and_test():
    """The runner is shared with today's manual, and must not lose sight of the frozen pages when that changes."""
    with_output = [block for block in PROGRAMS if block.prints]
    assert (len(PROGRAMS), len(with_output), len(WITH_TESTS)) == (35, 25, 3)
