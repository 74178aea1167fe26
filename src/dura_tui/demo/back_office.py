"""A slow worker in the back office, which belongs to no pool, so that nothing renews its lease.

Unless somebody extends the lease, the demo's pool takes the task over, and resumes it at its checkpoint.
"""

from __future__ import annotations

import threading
from contextlib import closing, suppress
from typing import Final

from dura import Context, EngineError, process_task
from dura.workers.worker import default_worker_id
from dura_tui.demo.shop import app, do, world

_LEASE_SECONDS: Final = 45
_SLOW_SECONDS: Final = 80.0
"""Seconds that the upload takes on the slow worker. Extending the lease once is enough to let it finish."""

_THREAD: Final = "dura-demo-back-office"


@app.task(queue="ledger")
def export_ledger(ctx: Context) -> str:
    """Sends the bookings to the accountant."""

    def upload(bookings: str) -> str:
        world.work(_SLOW_SECONDS if threading.current_thread().name == _THREAD else 3)
        return bookings

    return ctx.step("upload", upload, ctx.step("collect", do, 1, "412 bookings"))


def start() -> threading.Thread:
    """Start a thread that spawns the ledger export, and runs it as the slow worker."""
    thread = threading.Thread(target=_export, name=_THREAD, daemon=True)
    thread.start()
    return thread


def _export() -> None:
    with suppress(EngineError), closing(app.engine) as engine:
        with app.transaction():  # Spawn and claim in one transaction, or the pool would get the task first.
            export_ledger.spawn()
            worker = default_worker_id("back-office")
            task = engine.claim_task(worker_id=worker, queue="ledger", timeout_secs=_LEASE_SECONDS)
        if task is not None:
            process_task(engine, handlers=app.handlers(), task=task)
