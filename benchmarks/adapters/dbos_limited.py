"""DBOS with as many claims at a time as it has workers, like the others. Without a limit, one process takes the whole backlog."""

from __future__ import annotations

from benchmarks.adapters import dbos


class System(dbos.System):
    """DBOS."""

    def queue_options(self, workers: int) -> dict[str, float]:
        # Each poll claims only for the idle workers, so 10 ms would allow 800 tasks per second at most.
        return {"worker_concurrency": workers, "polling_interval_sec": 0.001}
