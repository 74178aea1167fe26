"""Lets a task's function, or a step's, begin only when its rate allows. `store/operations/rates.py` has the rules."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Final

from dura.app.running.run import TaskRun
from dura.clock import system_clock
from dura.errors import StoreError
from dura.reserved import RATE_STEP
from dura.store.core.transaction import Transaction
from dura.store.operations import rates
from dura.store.operations.events import Wait
from dura.store.operations.rates import Demand, Turn

_PATIENCE: Final = 0.05
"""Seconds for which a thread waits for a slot itself, since parking the run would not be more exact."""

is_free: Final[ContextVar[Callable[[str], bool]]] = ContextVar("dura_is_free", default=lambda _: False)
"""Whether a step, or with `RATE_STEP` the task, need not pay in this run. `dura.testing` sets it for the replays that it adds."""


def admit_task(run: TaskRun, demand: Demand) -> None:
    """Let a task's function begin. One that resumes, with steps or waits behind it, has paid before.

    Raises:
        Stop: The run is parked until its turn.
    """
    history = run.memory.history
    history.waits.pop(RATE_STEP, None)
    if not (history.outcomes or history.waits or is_free.get()(RATE_STEP)):
        has_begun = history.owed is not None or not run.memory.is_empty()
        start = partial(rates.start_or_park, holder=run.store.holder, demand=demand, has_begun=has_begun)
        turn = _take(run, demand, start)
        if turn.position is None:
            run.claim.ended = True
            raise run.stop()


def admit_step(run: TaskRun, step: str, demand: Demand) -> Wait | None:
    """Let a step's function be called now, or return the wait for its turn."""
    if is_free.get()(step):
        return None
    database, turn = run.engine.database, None
    if step in run.memory.history.waits:  # It may be one of many that wait, and a read is cheaper.
        find = partial(rates.waiting_turn, task_id=run.task_id, step=step, event=demand.event)
        turn = run.holding(lambda: database.read(partial(find, now=database.now())))
    if turn is None:
        turn = _take(run, demand, partial(rates.take_slot, holder=run.store.holder, step=step, demand=demand))
    return run.wanted(step, demand.event, turn.seconds) if turn.position is None else None


def _take(run: TaskRun, demand: Demand, take: Callable[..., Turn]) -> Turn:
    """Ask for a slot, and return when it begins."""
    database = run.engine.database
    # Sleeping would not move an injected clock.
    patience = _PATIENCE if database.options["clock"] is system_clock else 0.0

    def operation(tx: Transaction) -> tuple[Turn, float]:
        asked_at = database.stopwatch()
        turn = take(tx, patience=patience)
        return turn, asked_at + turn.seconds

    run.claim.notes.forget_steps()
    turn, begins_at = run.holding(lambda: database.write(operation))
    if turn.position is not None:
        if (early := begins_at - database.stopwatch()) > 0:
            time.sleep(min(early, patience))
        # On a busy machine, the sleep and each of these writes can end late too.
        for _ in range(3):
            now = database.stopwatch()
            if (late := now - begins_at) <= demand.margin / 2:
                break
            # This write may take as long as the last one did.
            with suppress(StoreError):
                database.write(partial(rates.delay_slot, demand=demand, position=turn.position, seconds=late))
            begins_at = now + late
    return turn
