"""The engine's own names are spelled in one module, and the descriptions of the schema use no others."""

import re
from pathlib import Path

import pytest

from dura import InvalidValue
from dura.base import reserved_names
from dura.base.argument_checks import check_wait_name
from dura.base.reserved_names import RESERVED_STEPS, StateNamespace
from dura.base.states import OutcomeKind

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs" / "reference" / "schema.md").read_text("utf-8")
DESCRIPTIONS = (ROOT / "src/dura/db/sqlite/migrations/descriptions.toml").read_text("utf-8")
NAME = r"dura\.[a-z.]*[a-z]"
NAMES = {
    found[0]
    for constant, value in (vars(reserved_names) | dict(StateNamespace.__members__)).items()
    if constant.isupper() and isinstance(value, str) and (found := re.match(NAME, value))
}
LOCKS = {"dura.debounce", "dura.state", "dura.queue"}
"""They are not stored."""
BEFORE_19 = {
    "dura.audit.targets", "dura.cancels", "dura.concurrency", "dura.copy", "dura.counts", "dura.families",
    "dura.health", "dura.history", "dura.history.recent", "dura.jobs", "dura.notices", "dura.paused",
    "dura.recording", "dura.removals", "dura.retention", "dura.retentions", "dura.schedules", "dura.slots",
    "dura.stale", "dura.wakes", "dura.errors", "dura.app.running.suspects",
}  # fmt: skip
"""Migration 19 alone reads these: the former namespaces of `state`, and two modules that old failures name."""


def quoted_names(file: Path) -> set[str]:
    return set(re.findall(f"""["']({NAME})[:"']""", file.read_text("utf-8")))


def test_no_other_module_spells_a_reserved_name() -> None:
    assert [file.name for file in (ROOT / "src").rglob("*.py") if quoted_names(file) & NAMES] == [
        "reserved_names.py"
    ]


def test_sql_files_use_only_listed_names() -> None:
    for file in (ROOT / "src").rglob("*.sql"):
        former = BEFORE_19 if file.match("migrations/0019.sql") else set()
        assert quoted_names(file) <= NAMES | LOCKS | former, file


def test_the_schema_is_described_with_stored_names_only_and_with_every_kind_of_outcome() -> None:
    assert set(re.findall(NAME, PAGE + DESCRIPTIONS)) <= NAMES - LOCKS
    assert [kind for kind in OutcomeKind if f"| `{kind}` |" not in DESCRIPTIONS] == []


@pytest.mark.parametrize("name", RESERVED_STEPS)
def test_only_the_names_of_the_engines_own_waits_are_refused_for_steps(name: str) -> None:
    assert check_wait_name(f"{name}s")
    with pytest.raises(InvalidValue, match="reserved"):
        check_wait_name(name)
