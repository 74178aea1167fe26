"""The measured process: `python -m benchmarks.child SPEC` runs one workload of one system and prints a line of JSON."""

from __future__ import annotations

import importlib
import json
import logging
import platform
import sys
from typing import Any

from benchmarks.store import Store
from benchmarks.watching import Watch


def main() -> None:
    """Run what the first argument says."""
    spec: dict[str, Any] = json.loads(sys.argv[1])
    adapter = importlib.import_module(f"benchmarks.adapters.{spec['adapter']}").System
    workload = importlib.import_module(f"benchmarks.workloads.{spec['workload']}")
    logging.disable(logging.ERROR)
    watch = Watch()
    watch.install()
    kind = importlib.import_module("benchmarks.server_store").ServerStore if spec["server"] else Store
    store = kind(spec, adapter, watch)
    with store.at_end:
        metrics = workload.run(store, **spec["options"])
    if spec["second"]:
        return
    if not spec["server"] and not getattr(workload, "ONLY_READS", False):
        watch.verify(spec["journal"])
    answer = {
        "metrics": {name: float(f"{value:.5g}") for name, value in metrics.items()},
        "sqlite": "" if spec["server"] else sys.modules["sqlite3"].sqlite_version,
        "python": platform.python_version(),
    }
    print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
