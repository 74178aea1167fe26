"""Counts the Python calls on the five paths that decide dura's speed, in dura and in the standard library.

Usage: python -m benchmarks.calls [PATH ...]

For each PATH that is named, the functions are listed too. A count does not depend on the machine's speed, except that
the async paths share more work when their batches are larger. The resumption of a coroutine is not a call.
"""

import asyncio
import itertools
import multiprocessing
import os
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from opcode import opmap
from pathlib import Path
from tempfile import TemporaryDirectory
from types import CodeType, FrameType
from typing import Final

from dura import AsyncContext, Dura, DurableEngine

_WARM_UP: Final = 300
_COUNTED: Final = 1_000
_SPARE: Final = 200
"""Tasks behind the counted ones, so that the pool is still busy when the count ends."""

_CALLERS: Final = 100
_STEPS: Final = 5
_PATIENCE_SECONDS: Final = 120

Calls = dict[CodeType, float]
"""How often each function is called for one piece of work."""


class Meter:
    """Counts the calls of this thread and of later ones, from the end of the warm-up to the last counted `tick`."""

    def __init__(self) -> None:
        self.is_over = threading.Event()
        self._ticks = itertools.count(1)
        self._is_counting = False
        self._calls: Counter[CodeType] = Counter()
        threading.setprofile(self._note)
        sys.setprofile(self._note)

    def tick(self) -> None:
        """Note that one piece of work is done."""
        number = next(self._ticks)
        self._is_counting = _WARM_UP <= number < _WARM_UP + _COUNTED
        if number == _WARM_UP + _COUNTED:
            self.is_over.set()

    def result(self) -> Calls:
        """Wait for the last counted tick, and return the calls per tick."""
        if not self.is_over.wait(_PATIENCE_SECONDS):
            raise TimeoutError("the work was not done in time")
        sys.setprofile(None)
        return {code: count / _COUNTED for code, count in self._calls.items() if code.co_filename != __file__}

    def _note(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and self._is_counting:
            code, at = frame.f_code, frame.f_lasti
            # The argument of RESUME is 0 at a function's start, and says otherwise after what it resumes.
            if code.co_code[at] == opmap["RESUME"] and not code.co_code[at + 1] & 3:
                self._calls[code] += 1


def ordinary_task(app: Dura) -> Calls:
    """An empty task on one worker."""

    @app.task
    def empty(number: int) -> int:
        meter.tick()
        return number

    _fill(app, empty.name)
    meter = Meter()
    with app.workers(1):
        return meter.result()


def async_run(app: Dura, steps: int = 0) -> Calls:
    """An async task with a context, in a pool that runs 100 at once."""

    @app.task(name=f"steps_{steps}", queue=f"steps_{steps}")
    async def task(ctx: AsyncContext, number: int) -> int:
        for step in range(steps):
            await ctx.step(f"step {step}", _echo, step)
        meter.tick()
        return number

    _fill(app, task.name)
    meter = Meter()
    with app.workers(queues=[task.name]):
        return meter.result()


def async_step(app: Dura) -> Calls:
    """What each step adds to `async_run`."""
    without, with_steps = async_run(app), async_run(app, _STEPS)
    return {code: (with_steps.get(code, 0) - without.get(code, 0)) / _STEPS for code in without | with_steps}


def request(app: Dura) -> Calls:
    """`aspawn` and `aresult` for 100 callers, whose tasks another process executes."""
    task = app.task(_echo)
    worker = multiprocessing.get_context("spawn").Process(target=_serve, args=(app.path,), daemon=True)
    worker.start()

    async def caller() -> None:
        while not meter.is_over.is_set():
            handle = await task.aspawn(1)
            await handle.aresult()
            meter.tick()

    async def all_callers() -> None:
        async with asyncio.timeout(_PATIENCE_SECONDS):
            await asyncio.gather(*(caller() for _ in range(_CALLERS)))

    try:
        meter = Meter()
        asyncio.run(all_callers())
        return meter.result()
    finally:
        worker.kill()
        worker.join()


def spawn(app: Dura) -> Calls:
    """`spawn` on one thread."""
    task, meter = app.task(_echo), Meter()
    while not meter.is_over.is_set():
        task.spawn(1)
        meter.tick()
    return meter.result()


PATHS: Final[dict[str, tuple[Callable[[Dura], Calls], int]]] = {
    "async-step": (async_step, 50),
    "async-run": (async_run, 100),
    "request": (request, 80),
    "task": (ordinary_task, 50),
    "spawn": (spawn, 25),
}
"""Each path, with its budget of calls."""


def main(named: list[str]) -> None:
    """Print the count of each path, or the functions of the named paths."""
    if unknown := set(named) - PATHS.keys():
        raise SystemExit(f"There is no path {min(unknown)!r}. Choose from {', '.join(PATHS)}.")
    for name in named or PATHS:
        measure, budget = PATHS[name]
        with TemporaryDirectory() as folder:
            app = _open(f"{folder}/store.db")
            with closing(app.engine):
                calls = measure(app)
        print(f"{name:12}{sum(calls.values()):6.1f} calls, and a budget of {budget}")
        for code in sorted(calls, key=lambda code: (code.co_filename, code.co_firstlineno)):
            if named and abs(calls[code]) >= 0.05:
                file = os.path.join(*Path(code.co_filename).parts[-2:])
                print(f"{calls[code]:18.2f}  {file}  {code.co_qualname}")


def _open(path: str) -> Dura:
    app = Dura(path)
    app.use(DurableEngine(path, synchronous="NORMAL"))
    return app


def _fill(app: Dura, name: str) -> None:
    for number in range(_WARM_UP + _COUNTED + _SPARE):
        app.tasks[name].spawn(number)


def _serve(path: str) -> None:
    app = _open(path)
    app.task(_echo)
    app.run()


async def _echo(number: int) -> int:
    return number


if __name__ == "__main__":
    main(sys.argv[1:])
