"""Builds the manual as a searchable site in `build/site`, with an `llms.txt` for coding assistants: `make site`.

The pages keep the places that they have in the repository, so their links are the same on the site. A broken link fails the build.
`fill_reference_pages.py` replaces the short tables of the Python API, the commands and the schema with the full texts.
"""

import logging
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

import fill_reference_pages
from mkdocs.commands.build import build
from mkdocs.config import load_config
from mkdocs.exceptions import Abort

ROOT = Path(__file__).parents[1]
SITE = ROOT / "build" / "site"
PUBLISHED = (
    "*.md",
    "docs/**/*.md",
    "docs/**/*.svg",
    "docs/*.css",
    "docs/*.sql",
    "benchmarks/README.md",
    "tests/README.md",
    "tests/releases/README.md",
    "examples/README.md",
    "examples/**/*.py",
    "examples/**/*.yml",
)

SEARCH_BOOSTS = {"docs/howto/*.md": 4, "docs/reference/monitor-api.md": 0.001, "[AC]*.md": 0.1}
"""Each field of a record has a heading, so these would otherwise come before the guides."""

FOR_ASSISTANTS = """\
# dura

> dura runs Python functions so that they survive crashes and deploys. It stores the result of each finished step in one SQLite
> file, or in PostgreSQL. The distribution is called `dura-tui`; `dura` on PyPI is another project.

- A task is a function with `@app.task`, where `app = Dura("file.db")`. Start it with `task.spawn(...)`, and run workers with
  `app.run()` or `dura worker module:app`.
- After a wait, a retry or a crash, the function starts again from the top. Put every effect, and everything that depends on time
  or chance, into `ctx.step("name", function, *args)`, which returns its stored result from then on.
- A step can be called again if its process dies before the result is stored. Give other services `ctx.step_key("name")` as an
  idempotency key.
- Wait with `ctx.sleep`, `ctx.ask` or `ctx.wait_for_event`, which hold no worker.
- Set `dura_isolate = true` for pytest, and use the fixture `dura_sandbox`. Before a deploy, run `dura replay module:app`.
"""


def main() -> None:
    """Build the site, or exit with the reason."""
    logging.basicConfig(format="%(message)s")
    sections = read_index()
    with tempfile.TemporaryDirectory() as source:
        copy_pages(Path(source))
        fill_reference_pages.fill(Path(source) / "docs" / "reference", plain=False)
        rank_pages(Path(source))
        navigation = [{name: [{title: path} for title, path in pages]} for name, pages in sections.items()]
        config = load_config(
            str(ROOT / "docs" / "mkdocs.yml"), docs_dir=source, site_dir=str(SITE), nav=navigation
        )
        try:
            build(config)
        except Abort:
            sys.exit("The site was not built. Correct the links or docstrings above.")
    copy_pages(SITE)  # Assistants read the Markdown.
    fill_reference_pages.fill(SITE / "docs" / "reference", plain=True)
    (SITE / "llms.txt").write_text(llms_txt(sections), "utf-8")
    sys.stdout.write(
        "To read and search the site, run: python3 -m http.server --bind 127.0.0.1 -d build/site\n"
    )


def read_index() -> dict[str, list[tuple[str, str]]]:
    """The title and path of each page that the index lists, by the heading that it stands under."""
    sections: dict[str, list[tuple[str, str]]] = {}
    heading = ""
    for line in (ROOT / "docs" / "index.md").read_text("utf-8").splitlines():
        if line.startswith("##"):
            heading = line.lstrip("# ")
        elif page := re.match(r"- \[(.+?)\]\((\S+\.md)\)", line):
            path = Path(os.path.normpath(f"docs/{page[2]}")).as_posix()
            sections.setdefault(heading, []).append((page[1].replace("`", ""), path))
    return sections


def copy_pages(target: Path) -> None:
    """Copy the pages, and the files that they link to."""
    for file in (file for pattern in PUBLISHED for file in ROOT.glob(pattern)):
        copy = target / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)


def rank_pages(source: Path) -> None:
    """Tell the search which pages to list first."""
    for pattern, boost in SEARCH_BOOSTS.items():
        for page in source.glob(pattern):
            page.write_text(f"---\nsearch:\n  boost: {boost}\n---\n{page.read_text('utf-8')}", "utf-8")


def llms_txt(sections: dict[str, list[tuple[str, str]]]) -> str:
    """The rules that an assistant must know, and the list of pages, in the form of https://llmstxt.org."""
    lists = [
        f"## {name}\n\n" + "".join(f"- [{title}]({path})\n" for title, path in pages)
        for name, pages in sections.items()
    ]
    return "\n".join([FOR_ASSISTANTS, *lists])


if __name__ == "__main__":
    main()
