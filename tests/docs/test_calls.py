"""Every call of dura in the documentation matches its signature, also in fragments that are not run."""

import pytest

from docs.calls import check_calls
from docs.support.pages import PAGES, Block, blocks

BLOCKS = [block for page in PAGES for block in blocks(page, "python") if not block.text.startswith(" ")]


@pytest.mark.parametrize("block", BLOCKS, ids=lambda block: block.name)
def test_calls_fit_their_signatures(block: Block) -> None:
    check_calls(block)
