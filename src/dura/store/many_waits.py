"""Checks many waits of one run with a few bulk queries, instead of several queries for each wait.

The shortcut only recognises open waits for a rate limit or for a live task. For these it gives the same
answer as `wait_ends.examine`, which handles all other waits.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Final

from dura.base.clock import FOREVER
from dura.base.reserved import AWAITED, ENDED, RATE_EVENT, WaitKind
from dura.db.transaction import Transaction
from dura.store.wait import Wait
from dura.store.wait_ends import OpenWait, note_awaited, register

_FEW_WAITS: Final = 16
"""Up to this number of waits, the bulk queries are skipped and each wait is checked separately."""

_WITHOUT_OUTCOME: Final = (
    "(SELECT 1 FROM checkpoints c WHERE c.task_id = :task AND c.checkpoint_name = {}) IS NULL"
)

_STILL_OPEN: Final = f"""
    SELECT w.step_name, w.event_name, w.gathered, w.timeout_at FROM waits w
    WHERE w.task_id = :task AND COALESCE(w.timeout_at, '{FOREVER}') > :now
    AND {_WITHOUT_OUTCOME.format("w.step_name")} AND (w.rate IS NOT NULL OR (
        SELECT 1 FROM waits a WHERE a.task_id = substr(w.event_name, {len(ENDED) + 1}) AND a.step_name = '{AWAITED}'
        AND (SELECT terminal_at FROM tasks WHERE task_id = a.task_id) IS NULL) IS NOT NULL)
"""  # noqa: S608 - constants
"""Selects a task's rate-limit waits that are not due yet, and its waits for live tasks that will wake it."""

_UNUSED_STEPS: Final = f"""
    SELECT one.value FROM json_each(:steps) one WHERE {_WITHOUT_OUTCOME.format("one.value")}
    AND (SELECT 1 FROM waits w WHERE w.task_id = :task AND w.step_name = one.value) IS NULL
"""  # noqa: S608 - a constant

_LIVE_RUNS: Final = """
    SELECT t.task_id, t.last_attempt_run FROM json_each(?) one CROSS JOIN tasks t ON t.task_id = one.value
    WHERE +t.state IN ('pending', 'running', 'sleeping')
"""


def still_open(tx: Transaction, task_id: str, wanted: Sequence[Wait]) -> dict[str, OpenWait]:
    """Return, by step name, the waits that bulk queries show to be still open.

    New waits for live tasks are recorded and included.
    """
    if len(wanted) <= _FEW_WAITS:
        return {}
    rows = tx.execute(_STILL_OPEN, {"task": task_id, "now": tx.now}).fetchall()
    stored = {(step, event): (was_gathered, deadline) for step, event, was_gathered, deadline in rows}
    found, others = {}, {}
    for each in wanted:
        if (each.step, each.event) in stored:
            was_gathered, deadline = stored[each.step, each.event]
            if (each.is_gathered or not was_gathered) and each.event.startswith((ENDED, RATE_EVENT)):
                found[each.step] = OpenWait(each.event, deadline)
        elif each.kind is WaitKind.TASK and each.timeout_seconds is None and each.until is None:
            others[each.step] = each
    return found | _begin_new(tx, task_id, others) if others else found


def _begin_new(tx: Transaction, task_id: str, for_tasks: Mapping[str, Wait]) -> dict[str, OpenWait]:
    unused = tx.execute(_UNUSED_STEPS, {"task": task_id, "steps": json.dumps(list(for_tasks))})
    new = [for_tasks[step] for (step,) in unused.fetchall()]
    awaited = [each.event.removeprefix(ENDED) for each in new]
    live = dict(tx.execute(_LIVE_RUNS, (json.dumps(awaited),)).fetchall())
    begun = {}
    for each, other in zip(new, awaited, strict=True):
        if other in live:
            note_awaited(tx, other, live[other])
            register(tx, each, each.event, None)
            begun[each.step] = OpenWait(each.event, None)
    return begun
