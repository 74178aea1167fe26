"""The measured process: `python -m benchmarks.child SPEC` runs one workload of one system and prints a line of JSON."""

import faulthandler
import importlib
import json
import logging
import os
import platform
import signal
import sys
import tempfile
import time
from typing import Any

from benchmarks.store import Store
from benchmarks.watching import Watch


def main() -> None:
    """Run what the first argument says."""
    faulthandler.register(signal.SIGUSR1)
    spec: dict[str, Any] = json.loads(sys.argv[1])
    adapter = importlib.import_module(f"benchmarks.adapters.{spec['adapter']}").System
    workload = importlib.import_module(f"benchmarks.workloads.{spec['workload']}")
    logging.disable(logging.ERROR)
    if spec["sync_delay"]:
        _verify_slow_sync(spec["sync_delay"])
    watch = Watch(at_commit=getattr(adapter, "keeps_working", False))
    watch.install()
    kind = importlib.import_module("benchmarks.server_store").ServerStore if spec["server"] else Store
    store = kind(spec, adapter, watch)
    with store.at_end:
        metrics = workload.run(store, **spec["options"])
    if spec["second"]:
        return
    if spec["opens_sqlite"] and not getattr(workload, "ONLY_READS", False):
        watch.verify(spec["journal"])
    answer = {
        "metrics": {name: float(f"{value:.5g}") for name, value in metrics.items()},
        "sqlite": sys.modules["sqlite3"].sqlite_version if spec["opens_sqlite"] else "",
        "python": platform.python_version(),
    }
    print(json.dumps(answer), flush=True)


def _verify_slow_sync(seconds: float) -> None:
    """The loader only warns if it cannot preload a library."""
    with tempfile.TemporaryFile() as file:
        os.fsync(file)  # The first may be slow on any disk.
        began = time.perf_counter()
        os.fsync(file)
        if time.perf_counter() - began < seconds:
            raise RuntimeError(f"syncs are not slowed down: {os.environ['LD_PRELOAD']} was not loaded")


if __name__ == "__main__":
    main()
