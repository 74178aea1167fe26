"""Functions that other processes run when several open a store at once. `multiprocessing` imports them by name."""

import threading
import time

from dura import DurableEngine, EngineError


def open_at(path: str, moment: float, key: str) -> tuple[tuple[str, ...], bool]:
    """Open the file at that moment and spawn a task. Returns the upgrade's report and whether the task was new."""
    while time.monotonic() < moment:
        time.sleep(0.001)
    engine = DurableEngine(path)
    created = engine.spawn_task(name="opened", params=None, idempotency_key=key).created
    report = engine.upgrade_report
    engine.close()
    return report, created


def spawn_at(path: str, moment: float, threads: int, each: int) -> list[str]:
    """Open the file at that moment, and let each thread spawn so many tasks and count them. Returns what was refused."""
    while time.monotonic() < moment:
        time.sleep(0.001)
    engine = DurableEngine(path)
    refused: list[str] = []

    def spawn() -> None:
        for number in range(each):
            try:
                engine.spawn_task(name="job", params=number)
                engine.task_counts_by_state()
            except EngineError as error:
                refused.append(str(error))
        engine.close()

    spawning = [threading.Thread(target=spawn) for _ in range(threads)]
    for thread in spawning:
        thread.start()
    for thread in spawning:
        thread.join()
    engine.close()
    return refused
