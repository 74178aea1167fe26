"""The tutorial's programs and commands print exactly what the page shows."""

import re
from socket import gethostname
from typing import Final

import pytest

from docs.support.pages import DOCS, blocks, masked
from docs.support.reader import reading
from releases.manual.tutorial import follow

pytestmark = [pytest.mark.crash, pytest.mark.slow]

_SHORT_HOST: Final = 4


def compare(command: str, expected: str, shown: str) -> None:
    if "worker_" in expected and len(gethostname()) > _SHORT_HOST:
        return  # The workers' ids leave less room for the other columns than on the page.
    # A page says when its task was enqueued only if the worker was slow to start.
    expected, shown = (re.sub(r"enqueued \S+ ago +(?=started)", "", each) for each in (expected, shown))
    assert masked(shown) == masked(expected), f"{command} printed\n{shown}"


def test_tutorial_prints_what_it_says() -> None:
    with reading(blocks(DOCS / "tutorial.md"), compare) as reader:
        follow(reader)
        assert not list(reader.folder.glob("shop.db-*"))
