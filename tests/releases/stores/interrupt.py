"""Run by record.py under 2.13.0, after begin.py has died: begins changes that take several transactions.

Any pool or claim would finish these changes, so they come last. The public API cannot stop between their
transactions, so this module uses the private names of 2.13.0. The world comes as JSON on standard input.
"""

import json
import sys
from contextlib import closing, suppress
from unittest.mock import patch

from dura.store.audit import Actor
from dura.store.erasure import erase

from dura import DurableEngine
from dura.store import erasure
from releases.programs.cases import CASES
from releases.programs.program import application
from releases.stores.world import World


class Killed(BaseException):
    """Ends a change after its first transaction."""


def die(*_: object) -> None:
    raise Killed


def interrupt(engine: DurableEngine, world: World) -> None:
    app = application(engine, world, CASES)
    for case in ("half_cancelled_family", "async_half_cancelled_family"):
        engine.cancel_task(world.ids[case])  # Up to 2.13.0, this was interrupted between its batches.

    with (
        suppress(Killed),
        patch.multiple("dura.store.events", _WAKE_BATCH=1, finish_wake=die),
    ):
        app.emit("crowd", "at last")

    [parent] = [task.parent_id for task in app.find(name="erased") if task.parent_id]
    with suppress(Killed), patch.multiple("dura.store.removal", BATCH=1, _MAX_DEPENDENT_ROWS=1):
        erase(engine.database, erasure.select(engine.database, [parent]), Actor(), "a filter on id", die)

    # On PostgreSQL, such a transaction only reserves the slot for the next task.
    with app.transaction() as tx:
        tx.cancel(world.ids["reserving_a_slot"])


if __name__ == "__main__":
    world = World(recording=True, **json.load(sys.stdin))
    with closing(DurableEngine(sys.argv[1], clock=world.now)) as engine:
        interrupt(engine, world)
        assert engine.check() == ()
