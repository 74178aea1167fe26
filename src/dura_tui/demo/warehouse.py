"""A demo worker that hangs in a step, because its label printer has stopped answering."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from dura import run_workers
from dura_tui.demo.feeder import Feeder
from dura_tui.demo.shop import app, world

_LEASE_SECONDS: Final = 86_400.0
"""A lease of one day, because the simulated clock runs faster than a pool renews its leases."""

_PATIENCE_SECONDS: Final = 5.0


@contextmanager
def jammed(feeder: Feeder) -> Iterator[None]:
    """During the block, keep a pool of one worker hanging in the step that prints a label."""
    ours, printers = socket.socketpair()
    stop, world.jammed_printer = threading.Event(), ours
    work = partial(
        run_workers,
        app.engine,
        handlers=app.handlers(),
        worker_count=1,
        queues=["labels"],
        claim_timeout_secs=_LEASE_SECONDS,
        handle_signals=False,
        stop_event=stop,
    )
    pool = threading.Thread(target=work, name="dura-demo-warehouse", daemon=True)
    with ours, printers:
        feeder.labels(1)
        pool.start()
        try:
            deadline = time.monotonic() + _PATIENCE_SECONDS
            while world.jammed_printer is not None and time.monotonic() < deadline:
                time.sleep(0.002)
            # If the pool has not taken the socket in time, remove it, or the thread that simulates the
            # history would hang on it.
            world.jammed_printer = None
            yield
        finally:
            stop.set()
            printers.shutdown(socket.SHUT_RDWR)
            pool.join(_PATIENCE_SECONDS)
