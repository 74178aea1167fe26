"""All links inside the documentation work, and every page can be reached from the index."""

from pathlib import Path

import pytest

from docs.links import anchors, links, target_of
from docs.support.pages import DOCS, PAGES, ROOT

pytestmark = pytest.mark.core


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    for link in links(page):
        target, anchor = target_of(page, link)
        assert target.exists(), f"{page}: {link}"
        assert target.is_relative_to(ROOT), f"{page}: {link} leads out of the tree"
        if anchor:
            assert anchor in anchors(target), f"{page}: {link} has no such heading"


def test_every_page_is_reached_from_the_index() -> None:
    reached, rest = set(), [DOCS / "index.md"]
    while rest:
        page = rest.pop()
        reached.add(page)
        targets = (target_of(page, link)[0] for link in links(page))
        rest += [target for target in targets if target.suffix == ".md" and target not in reached]
    assert {page for page in PAGES if page.is_relative_to(DOCS)} <= reached
