"""A store can be opened by any path that leads to its file."""

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dura import DurableEngine, StoreError, StoreNotFound
from dura.db.sqlite.commit_watcher import StoreWatcher
from dura.monitor import Monitor
from support.processes.waiting import wait_until
from support.stores.stores import plain

pytestmark = pytest.mark.posix(reason="Wine 8 makes no symbolic links")


def itself(store: Path, _: Path) -> Path:
    return store


def link(store: Path, folder: Path) -> Path:
    (folder / "link.db").symlink_to(store)
    return folder / "link.db"


def relative_link(store: Path, folder: Path) -> Path:
    (folder / "link.db").symlink_to(os.path.relpath(store, folder))
    return folder / "link.db"


def link_to_a_link(store: Path, folder: Path) -> Path:
    (folder / "second.db").symlink_to(link(store, folder))
    return folder / "second.db"


def linked_folder(store: Path, folder: Path) -> Path:
    (folder / "linked").symlink_to(store.parent)
    return folder / "linked" / store.name


def back_from_a_linked_folder(store: Path, folder: Path) -> Path:
    """The text of this path says that the store is in `folder`."""
    (store.parent / "below").mkdir()
    (folder / "linked").symlink_to(store.parent / "below")
    return folder / "linked" / ".." / store.name


WAYS = [itself, link, relative_link, link_to_a_link, linked_folder, back_from_a_linked_folder]


@pytest.fixture
def store(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir()
    return tmp_path / "data" / "store.db"


@pytest.fixture(params=WAYS)
def way(request: pytest.FixtureRequest, store: Path, tmp_path: Path) -> Path:
    """A path to a store that is still to be made."""
    (tmp_path / "links").mkdir()
    lead: Callable[[Path, Path], Path] = request.param
    return lead(store, tmp_path / "links")


@pytest.fixture
def engine(way: Path) -> Iterator[DurableEngine]:
    engine = DurableEngine(way)
    yield engine
    engine.close()


def test_all_that_uses_a_store_finds_it_by_any_path(
    store: Path, way: Path, engine: DurableEngine, tmp_path: Path
) -> None:
    beside = sorted((tmp_path / "links").iterdir())
    other = DurableEngine(store)
    with Monitor(way) as monitor:
        for number in range(1, 4):
            engine.spawn_task(name="job", params=None)
            other.spawn_task(name="job", params=None)
            assert monitor.changed()
            assert monitor.snapshot().totals() == engine.task_counts_by_state() == {"pending": 2 * number}
            other.close()
    assert engine.check() == ()
    engine.close()
    with Monitor(way) as monitor:
        assert monitor.snapshot().totals() == {"pending": 6}
    assert [file.name for file in store.parent.iterdir() if file.is_file()] == ["store.db"]
    assert sorted((tmp_path / "links").iterdir()) == beside


@pytest.mark.skipif(sys.platform != "linux", reason="inotify")
def test_the_log_is_watched_whatever_path_was_given(store: Path, engine: DurableEngine) -> None:
    engine.spawn_task(name="job", params=None)
    with StoreWatcher(engine.database) as watcher:
        wait_until(lambda: watcher.wait(0.01))
        assert watcher._log.watching
        with plain(store) as other:
            other.execute("INSERT INTO state VALUES ('ns', 'k', '1', '')")
        wait_until(lambda: watcher.wait(60))


def test_a_link_that_leads_elsewhere_while_it_is_in_use_takes_no_more_writes(
    store: Path, tmp_path: Path
) -> None:
    way = link(store, tmp_path)
    engine = DurableEngine(way)
    engine.spawn_task(name="job", params=None)
    DurableEngine(tmp_path / "other.db").close()
    (tmp_path / "new.db").symlink_to(tmp_path / "other.db")
    os.replace(tmp_path / "new.db", way)
    with pytest.raises(StoreError, match="replaced"):
        engine.spawn_task(name="job", params=None)
    with Monitor(way) as monitor:
        assert monitor.snapshot().totals() == {}
    engine.close()
    engine.spawn_task(name="job", params=None)
    engine.close()
    with Monitor(tmp_path / "other.db") as monitor:
        assert monitor.snapshot().totals() == {"pending": 1}


def test_a_link_into_a_folder_that_is_not_there_names_that_folder(tmp_path: Path) -> None:
    way = link(tmp_path / "gone" / "store.db", tmp_path)
    with pytest.raises(StoreNotFound, match=f"the folder {tmp_path / 'gone'} does not exist"):
        DurableEngine(way)
