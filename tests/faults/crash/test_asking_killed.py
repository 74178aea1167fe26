"""Wherever its worker is killed, a paid order asks one question, and is then either shipped or refunded."""

import sys
from pathlib import Path

import pytest

from support.processes import forked
from support.scenarios.kinds import both_kinds
from support.stores.counts import Count
from support.stores.stores import Address

pytestmark = [
    pytest.mark.crash,
    pytest.mark.slow,
    pytest.mark.release,
    pytest.mark.posix(reason="it forks its workers"),
]

SHIPPED = ["charge", "answer", "ship", "ship", "completed"]
REFUNDED = ["charge", "answer", "refund", "failed"]


@pytest.mark.session
@both_kinds
@pytest.mark.parametrize("phase", ["again", "question", "fail"])
def test_a_kill_around_any_commit_neither_loses_the_question_nor_its_answer(
    phase: str, kind: str, tmp_path: Path, ready_file: Address, count: Count
) -> None:
    (folder := tmp_path / "ledgers").mkdir()
    program = Path(__file__).with_name("asking_order.py")
    forked.run([sys.executable, program, str(folder), kind, str(ready_file), phase], check=True, timeout=600)
    ledgers = {int(file.name): file.read_text().splitlines() for file in folder.iterdir()}
    assert len(ledgers) > 10
    for point, lines in sorted(ledgers.items()):
        # A service ignores a call whose idempotency key it knows.
        kept = [line for place, line in enumerate(lines) if line == "answer" or line not in lines[:place]]
        assert [line.split()[0] for line in kept] == (REFUNDED if phase == "fail" else SHIPPED), point
    count("kills of tasks that ask before undo", len(ledgers) - 1)
