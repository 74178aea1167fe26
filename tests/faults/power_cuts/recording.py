"""Runs a scenario under `recorder.c`, and chooses the moments at which the power fails."""

import ctypes
import os
import struct
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from docs.support.pages import ENVIRONMENT, ROOT
from faults.power_cuts.disk import STYLES, Disk
from faults.power_cuts.shop import PATIENCE

_HEADER = struct.Struct("4q")


class Record(NamedTuple):
    """A record of `recorder.c`, with its offset in the trace."""

    place: int
    kind: str
    inode: int
    number: int
    data: bytes


@contextmanager
def compiled_recorder(folder):
    """A value for LD_PRELOAD. The library is in memory, since `folder` may be noexec or contain a space."""
    library = folder / "recorder.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("recorder.c"), "-ldl"], check=True
    )
    # The Python of conda-forge has no `os.memfd_create`.
    with open(ctypes.CDLL(None).memfd_create(b"recorder", 1), "wb") as memory:  # 1 is MFD_CLOEXEC.
        memory.write(library.read_bytes())
        memory.flush()
        yield f"{Path('/proc/self').resolve()}/fd/{memory.fileno()}"


def record(scenario, recorder, work):
    """Run a scenario, and verify that its records account for every byte that it has left."""
    folder, trace = work.resolve() / "live", work / "trace"
    folder.mkdir()
    trace.touch()
    run_module(
        "scenarios",
        scenario.split(),
        folder,
        LD_PRELOAD=recorder,
        CUT_FOLDER=str(folder),
        CUT_TRACE=str(trace),
    )
    raw, place, records, disk = trace.read_bytes(), 0, [], Disk()
    assert raw, "the recorder was not loaded"
    while place < len(raw):
        kind, inode, number, length = _HEADER.unpack_from(raw, place)
        start = place + _HEADER.size
        records.append(Record(place, chr(kind), inode, number, raw[start : start + length]))
        disk.play(*records[-1])
        place = start + length
    # SQLite writes the log's index through memory, which the recorder cannot see.
    real = {
        f"./{file.relative_to(folder)}": file.read_bytes() for file in folder.rglob("*") if file.is_file()
    }
    whole = disk.image("kept", Random(0))
    missed = [
        name for name in real | whole if real.get(name) != whole.get(name) and not name.endswith("-shm")
    ]
    assert not missed, f"the recorder has missed a change of {missed}"
    return records


def images(records, rng, styles=STYLES, most=None):
    """Yield names and images, for cuts at the end and just before a sync ends, when the most is at risk.

    A sample of `most` syncs prefers those of files that are rarely synced, as in a WAL checkpoint.
    """
    first = next(n for n, each in enumerate(records) if each.data == b'["begin"]\n')
    syncs = {n: each.inode for n, each in enumerate(records) if each.kind == "S" and n > first}
    counts, disk, played = Counter(syncs.values()), Disk(), 0
    chosen = sorted(syncs, key=lambda n: rng.expovariate(1 / counts[syncs[n]]))[:most]
    for cut in [*sorted(chosen), len(records)]:
        for each in records[played:cut]:
            disk.play(*each)
        played = cut
        for style in styles:
            yield f"{cut}-{style}", disk.image(style, rng)


def unpack(image, folder):
    for name, content in image.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def run_module(name, arguments, folder, **variables):
    path = os.pathsep.join(filter(None, [str(ROOT / "tests"), os.environ.get("PYTHONPATH")]))
    done = subprocess.run(
        [sys.executable, "-m", f"faults.power_cuts.{name}", *arguments],
        cwd=folder,
        env=ENVIRONMENT | {"PYTHONPATH": path} | variables,
        capture_output=True,
        text=True,
        timeout=3 * PATIENCE,
    )
    assert done.returncode == 0, f"in {folder}:\n{done.stdout}{done.stderr}"
