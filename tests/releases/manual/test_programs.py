"""Every whole program in a frozen manual runs, and prints what its page said."""

import pytest

from docs.programs import check_program, has_tests, programs_on, save_files
from docs.support.pytest_runs import run_pytest
from releases.manual.manuals import MANUALS, TODAY

pytestmark = pytest.mark.slow


def pages_of(manual):
    """The README and the tutorial are left out, since they have tests of their own."""
    names = sorted(manual.files.keys() - {"README.md", "docs/tutorial.md"})
    return {name: manual.blocks(name) for name in names if name.endswith(".md")}


def is_still_there(name, page):
    """Whether today's page has the same blocks, so that `tests/docs` runs them."""
    today = TODAY.blocks(name) if name in TODAY.files else []
    before, now = ([(each.text, each.saved_as, each.prints) for each in one] for one in (page, today))
    return before == now


PAGES = {
    f"{manual.name}-{name}": page
    for manual in MANUALS.values()
    for name, page in pages_of(manual).items()
    if not is_still_there(name, page)
}
PROGRAMS = {f"{name}:{block.line}": block for name, page in PAGES.items() for block in programs_on(page)}


@pytest.mark.parametrize("program", PROGRAMS)
def test_program_runs_and_prints_what_the_page_said(program, tmp_path):
    check_program(PROGRAMS[program], tmp_path)


@pytest.mark.parametrize("page", [name for name, page in PAGES.items() if has_tests(page)])
def test_tests_on_a_page_pass(page, tmp_path):
    save_files(PAGES[page], tmp_path)
    run_pytest(tmp_path)


@pytest.mark.parametrize(
    ("release", "counts"),
    [("2.13.0", (35, 25, 3)), ("3.0.0", (20, 15, 3)), ("4.0.0", (21, 16, 3)), ("4.1.0", (21, 16, 3))],
)
def test_the_runner_finds_every_program_output_and_test(release, counts):
    """The runner is shared with today's manual, and must not lose sight of the frozen pages when that changes."""
    pages = pages_of(MANUALS[release]).values()
    programs = [block for page in pages for block in programs_on(page)]
    with_output = [block for block in programs if block.prints]
    assert (len(programs), len(with_output), sum(map(has_tests, pages))) == counts
