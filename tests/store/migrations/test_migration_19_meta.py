"""Migration 19 moves the counters of tasks and the mark of `dura copy` out of the table `state`."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from db.sqlite.schema.earlier_formats import take_back
from dura import DurableEngine
from dura.db.tables.moved_marker import Mark, mark_of
from dura.db.tables.task_counters import counts
from dura.errors import StoreMoved
from dura.store.maintenance.copy_store import abort
from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, insert, upgraded
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]

_TASKS = "SELECT queue, task_name, state, count(*) FROM tasks GROUP BY 1, 2, 3"


@pytest.fixture
def old(path: Address) -> Address:
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)
    return path


def test_the_counters_get_columns(old: Address) -> None:
    with upgraded(old) as engine:
        assert engine.database.read(counts) == sorted(rows(old, _TASKS)) != []
    assert rows(old, "SELECT key FROM state WHERE namespace = 'dura.counts'") == []


@pytest.mark.sqlite
def test_every_name_keeps_its_counter_and_damaged_counters_are_dropped(path: Path) -> None:
    with closing(DurableEngine(path)) as engine:
        for name in ("a", "a\x00b", "a\x00c", "\\u0000", 'ü"', "7", "null"):
            engine.spawn_task(name=name, params=None, queue=name)
    take_back(path, 18)
    for key in ("no key of ours", "[1]", '{"a": 1}'):
        insert(path, "state", namespace="dura.counts", key=key, value="3", updated_at=EARLIER)
    with upgraded(path) as engine:
        assert engine.database.read(counts) == sorted(rows(path, _TASKS))
        assert engine.check() == ()


@pytest.mark.parametrize(
    "mark", [Mark("id", stage, "other.db") for stage in ("leaving", "moved", "arriving")]
)
def test_a_store_that_a_copy_has_closed_stays_closed(old: Address, mark: Mark) -> None:
    insert(
        old, "state", namespace="dura.copy", key="mark", value=json.dumps(mark._asdict()), updated_at=EARLIER
    )
    with upgraded(old) as engine:
        assert engine.database.read(mark_of) == mark
        with pytest.raises(StoreMoved, match=mark.what):
            engine.spawn_task(name="job", params=None)
        if mark.stage == "leaving":
            assert abort(engine.database) == "other.db"
    assert rows(old, "SELECT key FROM state WHERE namespace = 'dura.copy'") == []
