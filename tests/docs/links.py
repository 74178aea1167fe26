"""Finds the links of Markdown pages, and what they lead to."""

import re
from pathlib import Path

LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")


def links(page: Path) -> list[str]:
    text = re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)
    text = re.sub(r"<!--.*?-->", "", text, flags=re.DOTALL)
    return [target for target in LINK.findall(text) if "://" not in target]


def anchors(page: Path) -> set[str]:
    """The anchors of a page's headings, as GitHub names them."""
    text = re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)
    found: set[str] = set()
    for heading in re.findall(r"^#+ (.+)$", text, re.MULTILINE):
        plain = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower()
        found.add(re.sub(r"[^\w\- ]", "", plain).replace(" ", "-"))
    return found


def target_of(page: Path, link: str) -> tuple[Path, str]:
    path, _, anchor = link.partition("#")
    return ((page.parent / path).resolve() if path else page), anchor


def dead_links(folder: Path) -> list[str]:
    """The links of the pages in a folder that lead out of that folder, or to a missing file or heading."""
    dead = []
    for page in sorted(folder.resolve().rglob("*.md")):
        for link in links(page):
            target, anchor = target_of(page, link)
            is_there = target.is_file() and target.is_relative_to(folder.resolve())
            if not is_there or (anchor and anchor not in anchors(target)):
                dead.append(f"{page}: {link}")
    return dead
