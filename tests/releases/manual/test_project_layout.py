"""The modules of the guide to a project's layout work, with workers in several processes."""

import pytest

from docs.support.layouts import check_layout
from releases.manual.manuals import manuals

pytestmark = pytest.mark.slow

PAGE = "docs/howto/layout.md"
manual = manuals(PAGE)


def test_worker_finds_the_tasks(manual, tmp_path):
    check_layout([block.text for block in manual.blocks(PAGE) if block.text.startswith("# shop/")], tmp_path)
