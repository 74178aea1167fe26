"""Worker pools, which claim runs from a store and execute their handlers.

`pool` has the public functions, `threads` the workers' threads in one process, `processes` a pool of several processes. A `worker`
claims one run after the other, and `executor` runs its handler. `keepalive` extends a lease while a long step runs.
`reloading` restarts a program of workers when its files change.
"""

from __future__ import annotations

from dura.workers.executor import Handler, process_task
from dura.workers.keepalive import keep_alive
from dura.workers.pool import SHUTDOWN_GRACE_SECONDS, run_worker, run_workers
from dura.workers.reloading import run_reloading

__all__ = [
    "SHUTDOWN_GRACE_SECONDS",
    "Handler",
    "keep_alive",
    "process_task",
    "run_reloading",
    "run_worker",
    "run_workers",
]
