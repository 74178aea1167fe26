"""The documentation uses the words of the glossary, and the architecture page has every folder."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from docs.pages import DOCS, PAGES, ROOT, prose
from dura.states import SleepCause, State

LONGEST_FILE = 500

OTHER_WORDS = {
    "workflow": "task or handler",
    "job": "task",
    "enqueue": "spawn",
    "dequeue": "claim",
    "ack": "settle",
    "memoize": "checkpoint",
    "reaper": "reclaim",
    "zombie": "stale holder",
    "activity": "step",
    "dead letter": "failed task",
    "visibility timeout": "lease",
    "resurrect": "requeue",
    "reschedule": "retry",
    "consumer": "worker",
    "producer": "application",
    "daemon process": "worker",
}
"""Words that other projects use, and the word that dura uses."""

PRAISE = (
    "simple", "simply", "easy", "easily", "powerful", "robust", "blazing", "seamless", "effortless", "elegant",
    "modern", "lightweight", "production-ready", "best-in-class", "world-class", "just works", "magic",
    "beautiful", "rich", "flexible", "cutting-edge", "enterprise", "delightful", "awesome", "battle-tested",
)  # fmt: skip
"""Empty praise."""

MACHINE = ("/work/", "/tmp/", "/root/", "localhost")

DESIGN_WORDS = (
    "task", "params", "handler", "run", "attempt", "spawn", "step", "checkpoint", "event", "emit", "wait", "state",
    "queue", "worker", "lane", "claim", "lease", "fencing token", "extend", "heartbeat", "settle", "suspend", "wake",
    "reclaim", "requeue", "backoff", "jitter", "idempotency key", "cancel", "due", "drain", "retention",
)  # fmt: skip


OWN_WORDS = [page for page in PAGES if page.name != "benchmarks.md"]
"""All pages except the benchmarks, which describe other projects in their words."""


def names(pages: list[Path]) -> list[str]:
    return [str(page.relative_to(ROOT)) for page in pages]


@pytest.mark.parametrize("page", OWN_WORDS, ids=names(OWN_WORDS))
def test_page_uses_the_glossary_s_words(page: Path) -> None:
    text = prose(page).lower()
    for other, ours in OTHER_WORDS.items():
        assert not re.search(rf"\b{other}(?:s|d|ed|ing)?\b", text), f"{page}: say {ours}, not {other}"


@pytest.mark.parametrize("page", PAGES, ids=names(PAGES))
def test_page_praises_nothing_and_names_no_machine(page: Path) -> None:
    text = prose(page).lower()
    assert [word for word in PRAISE if re.search(rf"\b{word}\b", text)] == []
    assert [path for path in MACHINE if path in page.read_text("utf-8")] == []


def test_glossary_is_sorted_and_has_every_word() -> None:
    tables = (DOCS / "glossary.md").read_text("utf-8").split("\n## ")[1:]
    rows = [re.findall(r"^\| \*\*(.+?)\*\* \|", table, re.MULTILINE) for table in tables]
    assert rows == [sorted(words) for words in rows]
    assert set(DESIGN_WORDS) <= {word for words in rows for word in words}


def test_glossary_and_schema_name_every_state_and_cause() -> None:
    schema = (DOCS / "reference" / "schema.md").read_text("utf-8")
    for word in (*State, *SleepCause):
        assert f"`{word}`" in schema
    assert ", ".join(State) in (DOCS / "glossary.md").read_text("utf-8")


def test_no_file_of_the_code_is_longer_than_it_should_be() -> None:
    source = ROOT / "src"
    longer = {
        str(file.relative_to(source))
        for file in source.rglob("*")
        if file.suffix in (".py", ".sql", ".tcss")
        and len(file.read_text("utf-8").splitlines()) > LONGEST_FILE
    }
    assert longer == set()


def test_the_map_has_the_folders_that_exist() -> None:
    drawn = (DOCS / "architecture.md").read_text("utf-8").split("```")[1]
    for package, part in zip(("dura", "dura_tui"), drawn.split("src/dura_tui/"), strict=True):
        top = ROOT / "src" / package
        folders = {
            file.parent.name for pattern in ("*/", "*/*/") for file in top.glob(f"{pattern}__init__.py")
        }
        assert set(re.findall(r" (\w+)/", part)) == folders


def test_architecture_names_functions_that_exist() -> None:
    named = re.findall(r"`(\w+/[\w/]+\.py)::([\w.]+)`", (DOCS / "architecture.md").read_text("utf-8"))
    assert len(named) > 10
    assert [f"{path}::{name}" for path, name in named if name not in definitions(ROOT / "src" / path)] == []


@pytest.mark.parametrize("page", ["docs/architecture.md", "CONTRIBUTING.md", "AGENTS.md"])
def test_files_that_are_named_exist(page: str) -> None:
    named = set(re.findall(r"`(\w+/[\w/]+\.(?:py|sql|sh))`", (ROOT / page).read_text("utf-8")))
    places = (ROOT / "src" / "dura", ROOT / "src", ROOT)
    missing = [path for path in named if not any((place / path).exists() for place in places)]
    assert missing in ([], ["store/sqlite/migrations/NNNN.sql"])


def definitions(path: Path) -> set[str]:
    """The functions and classes of a module, and the methods as `Class.method`."""
    body = ast.parse(path.read_text("utf-8")).body if path.exists() else []
    found = {node.name: node for node in body if isinstance(node, ast.FunctionDef | ast.ClassDef)}
    methods = {
        f"{name}.{part.name}"
        for name, node in found.items()
        for part in node.body
        if isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef)
    }
    return methods | set(found)


def test_agents_page_is_short() -> None:
    assert len((ROOT / "AGENTS.md").read_text("utf-8").splitlines()) <= 120
