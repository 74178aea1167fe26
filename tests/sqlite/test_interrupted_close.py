"""Ctrl-C while an engine gives up its locks on the file."""

import sys
from contextlib import closing

import pytest

from dura import DurableEngine
from dura.store.sqlite import in_use


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these locks")
@pytest.mark.parametrize("has_unlocked", [False, True])
def test_the_next_write_is_not_refused(tmp_path, monkeypatch, has_unlocked):
    unlock = in_use.unlock

    def interrupted(descriptor):
        monkeypatch.setattr(in_use, "unlock", unlock)
        if has_unlocked:
            unlock(descriptor)
        raise KeyboardInterrupt

    monkeypatch.setattr(in_use, "_files", {})  # Those of other tests must not get the interrupt.
    with closing(DurableEngine(tmp_path / "store.db")) as engine:
        engine.spawn_task(name="job", params=None)
        monkeypatch.setattr(in_use, "unlock", interrupted)
        with pytest.raises(KeyboardInterrupt):
            engine.close()
        engine.spawn_task(name="job", params=None)
        assert engine.task_counts_by_state() == {"pending": 2}
    assert [each.name for each in tmp_path.iterdir()] == ["store.db"]
