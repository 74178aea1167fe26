"""The measured process: `python -m benchmarks.child SPEC` runs one workload of one system and prints a line of JSON."""

from __future__ import annotations

import importlib
import json
import logging
import platform
import sys
from typing import Any

from benchmarks import mechanisms
from benchmarks.store import Store
from benchmarks.watching import Watch


def main() -> None:
    """Run what the first argument says."""
    spec: dict[str, Any] = json.loads(sys.argv[1])
    if spec.get("without"):
        mechanisms.switch_off(spec["without"])
    adapter = importlib.import_module(f"benchmarks.adapters.{spec['adapter']}").System
    workload = importlib.import_module(f"benchmarks.workloads.{spec['workload']}")
    logging.disable(logging.ERROR)
    watch = Watch()
    watch.install()
    kind = importlib.import_module("benchmarks.server_store").ServerStore if spec.get("on_server") else Store
    store = kind(spec, adapter, watch)
    with store.at_end:
        metrics = workload.run(store, **spec["options"])
    answer = {
        "metrics": metrics,
        "durability": watch.durability(),
        "sqlite": sys.modules["sqlite3"].sqlite_version,
        "python": platform.python_version(),
    }
    print(json.dumps(answer))


if __name__ == "__main__":
    main()
