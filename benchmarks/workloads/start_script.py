"""The time that a new process takes to import a system, spawn one task in an existing store, and exit."""

import runpy
import sys
from pathlib import Path
from typing import Final

from benchmarks.store import Store
from benchmarks.wall_time import median_seconds

_SCRIPTS: Final = Path(__file__).parents[1] / "scripts"


def run(store: Store, *, starts: int) -> dict[str, float]:
    script = str(_SCRIPTS / store.adapter.script)
    store.begin()
    seconds = median_seconds([script, store.path], starts)
    # The timed processes load nothing of the benchmark, so the script runs once more here to show its durability.
    sys.argv = [script, store.path]
    variables = runpy.run_path(script, run_name="__main__")
    store.watch.read_back(mine=False)
    del variables  # They kept the script's connections open until now.
    return {"seconds": seconds}
