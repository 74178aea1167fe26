"""`dura replay` on tasks that wait after five steps, beside the time that workers took to run them so far."""

import time

from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS
from benchmarks.workloads.replayer import order


def run(store: Store, *, tasks: int) -> dict[str, float]:
    """A tenth of the tasks come first. Each replay has a new process, so that the peak of its memory is its own."""
    running, metrics = 0.0, {}
    with store.open() as system:
        task = system.app.task(order)
        for numbers, memory_key in (
            (range(tasks // 10), "a tenth of the tasks"),
            (range(tasks // 10, tasks), "memory"),
        ):
            with system.app.transaction() as tx:
                for number in numbers:
                    tx.spawn(task, number)
            with system.workers(8):
                began = time.perf_counter()
                while system.engine.task_counts_by_state().get("sleeping") != numbers.stop:
                    if time.perf_counter() > began + PATIENCE_SECONDS:
                        raise TimeoutError(f"the tasks were not parked within {PATIENCE_SECONDS} s")
                    time.sleep(0.02)
                running += time.perf_counter() - began
            with store.second("replayer", tasks=numbers.stop) as replayer:
                found = replayer.receive()
            metrics |= {"replay": found["seconds"], memory_key: found["memory"]}
    return metrics | {"running them": running}
