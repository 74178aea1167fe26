"""A program of an earlier release that has the store open during the upgrade is refused, or leaves it sound.

The statements here are those that the releases send.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dura import DurableEngine, StoreTooNew
from dura.store.core.schema_version import VERSION
from dura.store.operations.claims import claim as claiming
from released.dumps import restore
from released.world import World
from support.claims import claim
from support.stores import Address, plain, rows

pytestmark = pytest.mark.core


@pytest.fixture
def old_program(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    """A connection that was opened before the upgrade."""
    path = tmp_path / "store.db"
    restore("store-2.0.0", path)
    with plain(path) as old:
        old.execute("SELECT * FROM runs").fetchall()
        with closing(DurableEngine(path)) as engine:
            yield old
            assert engine.check() == ()


def test_2_0_0_cannot_claim(old_program: sqlite3.Connection) -> None:
    with pytest.raises(sqlite3.IntegrityError, match="start it again with the new dura"):
        old_program.execute(
            "UPDATE runs SET state = 'running', claimed_by = 'old', claim_expires_at = available_at, claim_token = claim_token + 1, "
            "started_at = available_at WHERE state = 'pending'"
        )


def test_2_0_0_cannot_commit_a_change_of_state(old_program: sqlite3.Connection) -> None:
    with pytest.raises(sqlite3.IntegrityError, match="start it again with the new dura"):
        old_program.execute(
            "UPDATE state SET value = CAST(value + ? AS TEXT) WHERE namespace = 'dura.counts' AND key = ?",
            (-1, '["handlers","handler","running"]'),
        )


@pytest.mark.parametrize(("value", "kind"), [("1", None), (None, "timeout")])
def test_2_0_0_stores_the_step_in_hand(
    old_program: sqlite3.Connection, value: str | None, kind: str | None
) -> None:
    old_program.execute(
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, owner_run_id, updated_at) "
        "SELECT task_id, 'late', ?, run_id, started_at FROM runs WHERE state = 'running'",
        (value,),
    )
    assert old_program.execute("SELECT kind FROM checkpoints WHERE checkpoint_name = 'late'").fetchall() == [
        (kind,)
    ]


def test_the_fences_let_the_smallest_new_token_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "store.db"
    restore("store-2.0.0", path)
    monkeypatch.setattr(claiming._random, "getrandbits", lambda _: 0)
    with closing(DurableEngine(path, clock=World.load("store-2.0.0").now)) as engine:
        first = claim(engine)
        engine.give_back_run(run_id=first.run_id, claim_token=first.claim_token)
        assert claim(engine).run_id == first.run_id
    assert rows(path, "PRAGMA user_version") == [(VERSION,)]


def test_2_1_0_dev_is_refused_by_the_check_that_begins_each_of_its_writes(path: Address) -> None:
    def may_write(old: sqlite3.Connection) -> bool:
        if isinstance(path, Path):
            newer = "SELECT 1 FROM state WHERE namespace = 'dura.schema' AND key = 'version' AND CAST(value AS INTEGER) > 7"
            return not old.execute(newer).fetchall()
        try:
            # Also the hot path sends these first, in the transaction of take_turns and keep_steps.
            old.execute(
                "SELECT settings(), begin_reading(current_schema(), 1000), begin_writing(7, true, false)"
            )
        except StoreTooNew:
            return False
        return True

    restore("store-2.1.0-dev" if isinstance(path, Path) else "store-2.1.0-dev-postgres", path)
    with plain(path) as old:
        assert may_write(old)
        DurableEngine(path).close()
        assert not may_write(old)
