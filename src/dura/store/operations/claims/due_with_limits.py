"""Waking due runs that need slots, on a server. A key that is locked, or that the server refuses, holds up no other key."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

from dura.errors import NotStorable
from dura.states import State
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.arrivals import overtaking
from dura.store.lifecycle.first_claim import has_begun
from dura.store.lifecycle.limits import drop_limit, take_slots
from dura.store.lifecycle.transitions import fail, undo_first
from dura.store.lifecycle.waking import Run, make_pending
from dura.store.operations.cancelling import find_task


def wake_with_limits(tx: Transaction, keys: Mapping[Run, str]) -> list[Run]:
    """Wake locked runs, given in order with their keys. Returns those that have to be woken later."""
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
    """Returns the runs that are left, since the key is locked."""
    try:
        return () if tx.unless_locked(partial(_wake, tx, runs)) else runs
    except NotStorable as error:
        if len(runs) == 1:
            return () if tx.unless_locked(partial(_refuse, tx, runs[0], error)) else runs
    # A key may fit the index of slots, and not that of lines.
    for number, run in enumerate(runs):
        if _wake_one_key(tx, [run]):
            return runs[number:]
    return ()


def _wake(tx: Transaction, runs: Sequence[Run]) -> None:
    for run in runs:
        make_pending(tx, run._replace(linked=0), State.SLEEPING)
    take_slots(tx, [run.task_id for run in runs])


def _refuse(tx: Transaction, run: Run, error: NotStorable) -> None:
    """Fail a task whose key cannot be stored. If it may owe undo steps, it runs them first, without its limit."""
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
