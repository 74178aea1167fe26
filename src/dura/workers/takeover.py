"""Ending the leases of dead processes early, so that other workers continue their runs within two seconds.

Once a second every pool checks whether the pools that hold runs are alive (`Backend.living`). The lease of a run whose
pool is dead ends at once, or after a delay if the task seems to kill its processes. The next claim of any worker then takes over
the run, as with every expired lease. A check writes nothing unless it finds such a run.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from dura.engine import DurableEngine
from dura.log import logger_of
from dura.store.core.backend import Backend
from dura.store.lifecycle.holders import LeaseHolder, end_leases, holders, pool_number

logger = logger_of("dura.workers")

_BATCH: Final = 500
"""How many leases one check covers; the next check continues from there."""

PATIENCE: Final = 0.5
"""How many seconds a write of the pool's main thread waits for the lock. The pool cannot stop meanwhile, and the next call tries again."""


def end_leases_of_dead_pools(engine: DurableEngine, after: str = "") -> str:
    """Check the leases that run out after the given time, and end those of dead pools. Returns where the next check starts."""
    database = engine.database
    now = database.now()
    found = database.read(partial(holders, after=max(after, now), limit=_BATCH))
    dead = _dead(found, database, now)
    if dead:
        for holder in database.write(partial(end_leases, dead=dead), patience=PATIENCE):
            logger.warning(
                "worker %s no longer runs; another worker continues run %s",
                *(holder.worker_id, holder.run_id),
            )
    return found[-1].expires_at if len(found) == _BATCH else ""


def _dead(found: list[LeaseHolder], database: Backend, now: str) -> list[LeaseHolder]:
    """Return the holders whose pools are dead and whose leases should end earlier."""
    pools = [(holder, pool_number(holder.worker_id)) for holder in found]
    lives = database.living({number for _, number in pools if number is not None})
    return [
        holder
        for holder, number in pools
        if number is not None and not lives.get(number, True) and holder.end_if_dead(now) < holder.expires_at
    ]
