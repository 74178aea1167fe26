"""Upgrades a store on a disk that is too small, or fills up: `unshare -rm python upgrade_on_a_small_disk.py FOLDER`."""

import re
import shutil
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[3]))

from db.sqlite.wal_and_disk.filled_disk import fill_with_file
from dura import DurableEngine, StoreError, StoreNeedsUpgrade
from support.stores.next_release import NextRelease, watching_stages
from support.stores.stores import dump

REBUILD = """
CREATE TABLE dura_rebuilt AS SELECT * FROM tasks;
UPDATE tasks SET params = upper(params);
DROP TABLE dura_rebuilt;
"""


def leave_free(disk, free):
    (disk / "other").unlink(missing_ok=True)
    (disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free - free))


def require_working(store):
    with closing(DurableEngine(store, upgrade=False)) as engine:
        engine.delete_state(namespace="shop", key="nothing")
        assert engine.check() == ()


def fill_at(disk, fatal, stage):
    if stage == fatal:
        fill_with_file(disk)


def main(folder):
    (disk := folder / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk], check=True)
    store = disk / "store.db"
    with closing(DurableEngine(store)) as engine:
        engine.spawn_many([{"name": "job", "params": "x" * 10_000}] * 300)
    before, newer = dump(store), NextRelease(store, folder, REBUILD)

    for fatal in ("step 1 of 3", "step 2 of 3", "step 3 of 3", "committing"):
        try:
            with newer(), watching_stages(partial(fill_at, disk, fatal)):
                DurableEngine(store)
        except StoreError as error:
            message = str(error)
        else:
            raise AssertionError(f"the disk was full at {fatal}, and the upgrade succeeded")
        assert "out of disk space" in message, message
        (disk / "other").unlink()
        assert dump(store) == before
        require_working(store)

    leave_free(disk, store.stat().st_size)
    try:
        with newer():
            DurableEngine(store)
    except StoreNeedsUpgrade as error:
        [megabytes] = re.findall(r"needs ([\d.]+) MB of free space", str(error))
    assert dump(store) == before
    require_working(store)

    for reserve in disk.glob("*-reserve"):
        reserve.unlink()
    leave_free(disk, int((float(megabytes) + 0.2) * 1e6))
    with newer():
        assert DurableEngine(store).upgrade_report
        require_working(store)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
