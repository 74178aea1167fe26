"""A second process with a pool for tasks and steps under rates. Each function notes in a ledger when it began."""

import json
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from benchmarks.store import Store
from dura import ClaimedTask, Context, Dura, DurableEngine, Rate, Step
from dura.app.handler import Handler

KINDS: Final = ("tasks", "steps")
"""What has the rate. Each is also the name of a task, of a rate and of a ledger."""

_WORKERS: Final = 2


def run(store: Store, *, count: int, per: float) -> dict[str, float]:
    _load_pool()
    _note_runs(store)
    with store.open(workers=_WORKERS) as system:
        define_tasks(system.app, store, count, per)
        store.watch.read_back(mine=False)
        print(json.dumps(store.watch.durability()), flush=True)
        sys.stdin.readline()
        with system.workers(_WORKERS):
            sys.stdin.read()
    return {}


def define_tasks(app: Dura, store: Store, count: int, per: float) -> list[Any]:
    """Give the application a task with a rate, and a task whose step has one."""

    @app.task(rate=Rate("tasks", count, per=per))
    def tasks() -> None:
        _note(store, "tasks")

    @app.task
    def steps(ctx: Context) -> None:
        ctx.step(Step("call", rate=Rate("steps", count, per=per)), lambda: _note(store, "steps"))

    return [tasks, steps]


def read_ledger(store: Store, name: str) -> list[float]:
    """The times that all processes have noted, in order."""
    return sorted(map(float, Path(f"{store.path}.{name}").read_text().split()))


def _load_pool() -> None:
    """Run a pool on another store. The first pool of a process imports its modules, which is startup and is not measured."""
    with TemporaryDirectory() as folder:
        app = Dura(Path(folder) / "first.db")

        @app.task
        def first() -> None:
            pass

        with app.workers(1):
            first.spawn().result(60)
        app.engine.close()


def _note_runs(store: Store) -> None:
    """Note every run. No hook sees one that is parked before the task's function begins."""
    original = Handler.__call__

    def noted(handler: Handler, engine: DurableEngine, task: ClaimedTask) -> Any:
        _note(store, f"{task.name}-runs")
        return original(handler, engine, task)

    Handler.__call__ = noted  # type: ignore[method-assign, assignment]


def _note(store: Store, name: str) -> None:
    now = time.monotonic()
    with open(f"{store.path}.{name}", "ab", buffering=0) as ledger:
        ledger.write(f"{now}\n".encode())
