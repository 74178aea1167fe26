"""A second process that executes the tasks of callers until it is killed. It answers one message with its memory and durability."""

import json
import os
import sys
import threading

from benchmarks.adapters import Ports
from benchmarks.memory import resident_bytes
from benchmarks.store import Store


def run(store: Store, *, ports: Ports) -> dict[str, float]:
    def answer() -> None:
        sys.stdin.readline()
        store.watch.read_back(mine=False)
        facts = {"memory": resident_bytes(os.getpid()), "durability": store.watch.durability()}
        print(json.dumps(facts), flush=True)

    threading.Thread(target=answer, daemon=True).start()
    with store.open() as system:
        system.run(system.work(ports))
    return {}
