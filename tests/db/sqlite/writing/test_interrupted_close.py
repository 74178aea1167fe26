"""Ctrl-C while an engine gives up its locks on the file."""

import sys
from contextlib import closing

import pytest

from dura import DurableEngine
from dura.db.sqlite.guards import in_use_locks
from support.processes.open_files import open_files

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these locks")


@pytest.fixture(params=["before the unlock", "after the unlock"])
def engine(request, tmp_path, monkeypatch):
    """An engine with one task, whose `close` was interrupted."""
    unlock = in_use_locks.unlock

    def interrupted(descriptor):
        monkeypatch.setattr(in_use_locks, "unlock", unlock)
        if request.param == "after the unlock":
            unlock(descriptor)
        raise KeyboardInterrupt

    monkeypatch.setattr(in_use_locks, "_files", {})  # Those of other tests must not get the interrupt.
    with closing(DurableEngine(tmp_path / "store.db")) as engine:
        engine.spawn_task(name="job", params=None)
        monkeypatch.setattr(in_use_locks, "unlock", interrupted)
        with pytest.raises(KeyboardInterrupt):
            engine.close()
        yield engine


def test_the_next_write_is_not_refused(engine, tmp_path):
    engine.spawn_task(name="job", params=None)
    assert engine.task_counts_by_state() == {"pending": 2}
    engine.close()
    assert [each.name for each in tmp_path.iterdir()] == ["store.db"]


def test_the_next_close_of_any_store_frees_the_descriptors(engine, tmp_path):
    DurableEngine(tmp_path / "other.db").close()
    assert list(open_files(tmp_path)) == []
