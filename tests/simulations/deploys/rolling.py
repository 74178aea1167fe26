"""Two releases of a task, of which the second replaces a step under a patch, and pools that a test can keep busy.

As a program, it is a pool of the second release that is killed in its Nth payment: rolling.py STORE KIND LEDGER N
"""

import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from unittest.mock import patch

from dura import AsyncContext, Dura, GiveUp
from dura.store.claim_state.held_claim import current
from support.processes.waiting import wait_until
from support.scenarios.kinds import task_of
from support.stores.stores import rows

MONTHS = 5


def define(app: Dura, kind: str, ledger: Path, *, is_new: bool, dies_at: int = 0) -> None:
    """Define `subscription`. In its bad month it fails, until it is requeued. `dies_at`: the payment that kills the process."""
    payments = count(1)

    def pay(who: str, month: int, bank: str) -> None:
        # A file for each effect, since processes cannot append to one file on every system.
        (ledger / f"{who} {month} {bank}").touch()
        if next(payments) == dies_at:
            os.kill(os.getpid(), 9)

    def ship(who: str, is_bad: bool) -> None:
        if is_bad and not (failed := ledger.with_name(f"{who} has failed")).exists():
            failed.touch()
            raise GiveUp("out of stock")

    async def old(ctx: AsyncContext, who: str, bad_month: int) -> None:
        for month in range(MONTHS):
            await ctx.step(f"charge {month}", pay, who, month, "old")
            await ctx.step(f"ship {month}", ship, who, month == bad_month)
            await ctx.sleep(f"month {month}", 0.01)

    async def new(ctx: AsyncContext, who: str, bad_month: int) -> None:
        for month in range(MONTHS):
            if ctx.patched(f"new bank {month}"):
                await ctx.step(f"pay {month}", pay, who, month, "new")
            else:
                await ctx.step(f"charge {month}", pay, who, month, "old")
            await ctx.step(f"ship {month}", ship, who, month == bad_month)
            await ctx.sleep(f"month {month}", 0.01)

    task_of(app, kind, name="subscription")(new if is_new else old)


class Pool:
    """A pool with one worker, which also serves a queue of its own."""

    _numbers = count()

    def __init__(self, app: Dura, queue: str = "default") -> None:
        self.app, self._queues = app, [queue, f"own {next(self._numbers)}"]
        self._is_busy, self._may_go_on = threading.Event(), threading.Event()

        @app.task(queue=self._queues[1])
        def occupy() -> None:
            options, may_go_on = current.get().pool._pool_state, self._may_go_on
            self._stop = options.stop_event
            # Async runs need no worker, so the pool would otherwise go on claiming them while it is busy.
            patch.object(options.async_runs.claims, "_widest_worker", lambda: None).__enter__()
            self._is_busy.set()
            may_go_on.wait()

        self._occupy = occupy

    @contextmanager
    def running(self) -> Iterator[Pool]:
        """Start it, and keep it busy until `free` is called."""
        self._occupy.options(priority=1).spawn()
        with self.app.workers(1, queues=self._queues, grace=60):
            try:
                wait_until(self._is_busy.is_set)
                wait_until(lambda: self.has_row("1 = 1"))
                yield self
            finally:
                self.free()

    def has_row(self, condition: str) -> bool:
        found = rows(self.app.path, f"SELECT queues FROM dura_pools WHERE {condition}")
        return any(f'"{self._queues[1]}"' in (queues or "") for (queues,) in found)

    def occupy(self) -> None:
        self._is_busy, self._may_go_on = threading.Event(), threading.Event()
        self._occupy.options(priority=1).spawn()
        wait_until(self._is_busy.is_set)

    def drain(self) -> None:
        """Tell it to stop, as a signal does."""
        self._stop.set()

    def free(self) -> None:
        self._may_go_on.set()


if __name__ == "__main__":
    store, kind, ledger, last = sys.argv[1:]
    app = Dura(store)
    define(app, kind, Path(ledger), is_new=True, dies_at=int(last))
    app.run(1, queues=["default"])
