"""A program of a release changes only by an edit that names its upgrade step."""

import hashlib
import json
from dataclasses import replace

import pytest

from releases.manual.manuals import FROZEN, Manual, have_same_programs
from releases.manual.upgrade_steps import Edit, steps_in, upgraded

pytestmark = pytest.mark.core

CHECKSUMS = {
    "2.13.0": "d8b8fa3a13c015ff58f63a95e06d10017ba39ddda378ef97058d9fdb5b0f409b",
    "3.0.0": "cda57d38e825d71f4284fb365b2a568612ba3c2aecaa8c7d2e70fabb69489c9b",
    "4.0.0": "a8cbb16995561e382ca001f96d9240cbe10612991800d01653f78117fc231839",
    "4.1.0": "a22fd4b0bc42e48c76376f07c3bc98c7346b637a213f936fe0a78ce052fa3ffd",
}
"""Of the frozen files. They never change."""

CHANGELOG = """# Changelog

## [3.0.0] - unreleased

### Upgrade steps

- **Write `tries=` instead
  of `attempts=`.** Both meant the same.
- Stop all programs. **This is in the middle.**

### Changed

- **This is no step.**

## [2.13.0] - 2027-01-04

### Upgrade steps

- **The frozen programs have taken this step.**
"""
PAGE = 'Save this as `shop.py`:\n\n```python\napp = Dura("shop.db", attempts=3)\n```\n\nIt prints `done`.\n'
EDIT = Edit(step="Write `tries=` instead of `attempts=`.", file="page.md", old="attempts=3", new="tries=3")


def test_the_frozen_files_are_those_of_the_release():
    found = {
        release: hashlib.sha256(json.dumps(files, sort_keys=True).encode()).hexdigest()
        for release, files in FROZEN.items()
    }
    assert found == CHECKSUMS, (
        "Restore the frozen files. To change a program, add an edit to upgrade_steps.py."
    )


def test_only_the_steps_of_later_releases_count():
    assert steps_in(CHANGELOG) == {EDIT.step}


def test_edits_change_the_program_one_after_the_other():
    edits = [EDIT, replace(EDIT, old="tries=3", new="tries=4")]
    manual = Manual("upgraded", upgraded({"page.md": PAGE}, edits, CHANGELOG))
    assert manual.saved_as("page.md", "shop.py") == 'app = Dura("shop.db", tries=4)\n'


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"step": "This is no step."}, "No upgrade step"),
        ({"step": "Write `tries=`"}, "No upgrade step"),
        ({"old": "attempts=5"}, "0 times in page.md"),
        ({"old": "shop"}, "2 times in page.md"),
        ({"file": "other.md"}, "0 times in other.md"),
    ],
)
def test_an_edit_needs_its_step_and_exactly_one_place(change, cause):
    with pytest.raises(ValueError, match=cause):
        upgraded({"page.md": PAGE}, [replace(EDIT, **change)], CHANGELOG)


@pytest.mark.parametrize(
    ("files", "is_same"),
    [
        ({"page.md": f"# A new title\n\n{PAGE}", "shop.py": "pass\n", "other.md": ""}, True),
        ({"page.md": PAGE.replace("=3", "=4"), "shop.py": "pass\n"}, False),
        ({"page.md": f"{PAGE}\n```python\npass\n```\n", "shop.py": "pass\n"}, False),
        ({"page.md": PAGE.replace("`done`", "`ready`"), "shop.py": "pass\n"}, False),
        ({"page.md": PAGE, "shop.py": "pass\npass\n"}, False),
        ({"shop.py": "pass\n"}, False),
    ],
    ids=["other prose", "changed block", "new block", "changed line", "changed example", "deleted page"],
)
def test_a_later_manual_is_tested_too_if_its_programs_differ(files, is_same):
    frozen = Manual("frozen", {"page.md": PAGE, "shop.py": "pass\n", "other.md": PAGE})
    assert have_same_programs(frozen, Manual("later", files), ("page.md", "shop.py")) == is_same
