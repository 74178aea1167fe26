"""Uses stores on a small disk that is full or read-only: `unshare -rm python small_disk.py FOLDER`.

Prints the result of every entry point as JSON: on a full disk, on one that is mounted read-only, and on the full one again after space was
freed.
"""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from cli.program.shop import stock
from dura import DurableEngine
from faults.damaged_stores.entry_points import (
    engine,
    feed,
    once,
    once_as_json,
    reading_command,
    snapshot,
    writing_command,
)
from faults.damaged_stores.mutations import age, trace
from support.stores.sidecars import remove_kept_logs


def main(folder: Path) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", str(folder)], check=True)
    shop = stock(folder / "store.db")
    remove_kept_logs(folder)
    os.environ["TMPDIR"] = tempfile.tempdir = str(folder)
    ends: dict[str, dict[str, str]] = {}

    def visit(disk: str, *, acts: bool = True) -> None:
        looks = [snapshot, feed, once, once_as_json, *map(reading_command, range(10))]
        before = trace(folder)
        ends[disk] = {f"look {number}": entry(shop.path, shop.failed) for number, entry in enumerate(looks)}
        assert trace(folder) == before, f"on a {disk} disk a look left a trace"
        if acts:
            entries = [engine, *map(writing_command, range(9))]
            ends[disk] |= {
                f"act {number}": entry(shop.path, shop.pending) for number, entry in enumerate(entries)
            }

    age(folder)
    subprocess.run(["mount", "-o", "remount,ro", "tmpfs", str(folder)], check=True)
    visit("read-only")
    subprocess.run(["mount", "-o", "remount,rw", "tmpfs", str(folder)], check=True)

    ballast = folder / "ballast"
    with ballast.open("wb", buffering=0) as file, suppress(OSError):
        while file.write(b"x" * 4096):
            continue
    visit("full")

    # A log that nobody tends is read in a copy, for which there is no room.
    ballast.unlink()
    opened = DurableEngine(shop.path)
    opened.spawn_task(name="last", params="x" * 1000)
    kept = {file.name: file.read_bytes() for file in folder.iterdir() if not file.name.endswith("-shm")}
    opened.close()
    remove_kept_logs(folder)
    for name, content in kept.items():
        (folder / name).write_bytes(content)
    age(folder)
    visit("roomy, with a log", acts=False)
    ballast.write_bytes(b"x" * (os.statvfs(folder).f_bavail * 4096 - 8192))
    visit("full, with a log", acts=False)
    ballast.unlink()
    visit("roomy")
    sys.stdout.write(json.dumps(ends))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
