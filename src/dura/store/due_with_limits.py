"""Wakes due runs that need a slot of a concurrency limit, on PostgreSQL.

A limit key that another transaction has locked, or that the server cannot store, must not delay the runs of
other keys. So if waking all runs together fails, they are woken key by key.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from dura.base.states import State
from dura.db.transaction import Transaction
from dura.errors import NotStorable
from dura.store.arrivals import overtaking
from dura.store.cancel import find_task
from dura.store.first_claim import has_begun
from dura.store.limits import drop_limit, take_slots
from dura.store.transitions import fail, undo_first
from dura.store.waking import Run, make_pending


def wake_with_limits(tx: Transaction, keys: Mapping[Run, str]) -> list[Run]:
    """Wake sleeping runs and request their slots. Return the runs that have to be woken later.

    `keys` maps each run to its limit key, in wake-up order. The caller must have locked the runs.
    """
    later = overtaking(tx, {run.run_id: key for run, key in keys.items()})
    left = [run for run in keys if run.run_id in later]
    ready = [run for run in keys if run.run_id not in later]
    by_key: dict[str, list[Run]] = {}
    for run in ready:
        by_key.setdefault(keys[run], []).append(run)
    with suppress(NotStorable):
        if len(by_key) > 1 and tx.unless_locked(partial(_wake, tx, ready)):
            return left
    for runs in by_key.values():
        left += _wake_one_key(tx, runs)
    return left


def _wake_one_key(tx: Transaction, runs: Sequence[Run]) -> Sequence[Run]:
    """Wake runs that share one limit key, and return those that stay asleep because the key is locked."""
    try:
        return () if tx.unless_locked(partial(_wake, tx, runs)) else runs
    except NotStorable as error:
        if len(runs) == 1:
            return () if tx.unless_locked(partial(_refuse, tx, runs[0], error)) else runs
    # Try each run alone: a long key may fit the index of slot holders, but not the index of waiting tasks.
    for number, run in enumerate(runs):
        if _wake_one_key(tx, [run]):
            return runs[number:]
    return ()


def _wake(tx: Transaction, runs: Sequence[Run]) -> None:
    for run in runs:
        make_pending(tx, run._replace(linked=0), State.SLEEPING)
    take_slots(tx, [run.task_id for run in runs])


def _refuse(tx: Transaction, run: Run, error: NotStorable) -> None:
    """Fail a task whose limit key cannot be stored. Any undo steps run first, without the limit."""
    reason = json.dumps({"type": "NotStorable", "message": f"the key of its limit cannot be used: {error}"})
    task = find_task(tx, run.task_id)
    if task.ending is not None:
        drop_limit(tx, run.task_id)
        make_pending(tx, run, State.SLEEPING)
    elif task.undoes and has_begun(tx.connection, run.task_id):
        drop_limit(tx, run.task_id)
        undo_first(tx, run, State.SLEEPING, State.FAILED, reason)
    else:
        fail(tx, run, reason, retryable=False, undone=True, before=State.SLEEPING)
