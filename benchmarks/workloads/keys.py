"""The processor time that keys cost `dura-tui` on a terminal of 200x50, and that a bare table needs for a move.

Each number includes everything that the process does until it is at rest again, also reading the store and updating its
countdowns.
"""

import statistics
from pathlib import Path
from typing import Final

from benchmarks.pseudo_terminal import OpenMonitor
from benchmarks.store import Store
from dura import DurableEngine

ONLY_READS = True
"""There is no durability to read back."""

_SIZE: Final = (200, 50)
_BARE_TABLE: Final = Path(__file__).parents[1] / "scripts" / "bare_table.py"
_DOWN: Final = "\x1b[B"
_ESCAPE: Final = "\x1b"

_REPEAT_SECONDS: Final = 1 / 30
"""The time between the repetitions of a held key."""

_HELD_PER_TIME: Final = 10
"""How often a held key repeats, as a multiple of `times`."""


def run(store: Store, *, keys: str, tasks: int, times: int) -> dict[str, float]:
    """Measure `keys`, which is `cursor`, `views` or `dialog`, so many times, in a list of so many failed tasks."""
    _fill(store.path, tasks)
    store.begin()
    with OpenMonitor(store.path, size=_SIZE, program=[str(_BARE_TABLE)]) as bare:
        found = {f"bare {name}": seconds for name, seconds in _moves(bare, times).items()}
    with OpenMonitor(store.path, size=_SIZE) as monitor:
        if keys == "cursor":
            return found | _moves(monitor, times, first="5")
        monitor.first_screen()
        monitor.cost_of(["5"])
        # The first round loads what is shown, and is not counted.
        rounds = [
            statistics.mean(monitor.cost_of([key]) for key in "615") if keys == "views" else _dialog(monitor)
            for _ in range(times + 1)
        ]
    return found | {keys: statistics.median(rounds[1:])}


def _fill(path: str, tasks: int) -> None:
    """Make failed tasks that differ in their steps and errors, as the neighbours in a real list do."""
    engine = DurableEngine(path, synchronous="NORMAL")
    for row in range(tasks):
        steps = ["load", "parse", "check", "store"][: 2 + row % 3]
        engine.spawn_task(name=f"import_{row % 3}", params={"row": row}, max_attempts=1, steps=steps)
        task = engine.claim_task(worker_id="bench", timeout_secs=60)
        assert task is not None
        for step in steps[:-1]:
            engine.checkpoint(task_id=task.task_id, step_name=step, fn=dict, owner_run_id=task.run_id)
        kind, message = ("ValueError", "KeyError")[row % 2], f"row {row} has no price"
        frames = '  File "shop.py", line 12, in store\n    send(row)\n' * 5
        traceback = f"Traceback (most recent call last):\n{frames}{kind}: {message}"
        engine.fail_run(run_id=task.run_id, reason={"type": kind, "message": message, "traceback": traceback})
    engine.close()


def _moves(program: OpenMonitor, times: int, first: str = "") -> dict[str, float]:
    """The cost of a single move, and of one repetition of a held key."""
    program.first_screen()
    program.cost_of([first])
    single = statistics.median(program.cost_of([_DOWN]) for _ in range(times))
    held = [_DOWN] * (_HELD_PER_TIME * times)
    return {"single": single, "held": program.cost_of(held, pause=_REPEAT_SECONDS) / len(held)}


def _dialog(monitor: OpenMonitor) -> float:
    seconds = monitor.cost_of(["R"])
    monitor.cost_of([_ESCAPE])
    return seconds
