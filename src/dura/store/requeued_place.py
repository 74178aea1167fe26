"""Saves how far a task had got, before a requeue deletes the outcomes that showed it.

Two records are saved. `tasks.requeued_from` holds a `Place`, which maps each call that is left without an
outcome to the outcome before it, for `ctx.patched`. `tasks.owed` says up to which outcome the task's
registered undo steps are complete.
"""

from __future__ import annotations

import json
from collections.abc import Collection

from dura.base.states import OutcomeKind
from dura.db.transaction import Transaction
from dura.records.open_calls import Source
from dura.records.outcomes import Owed
from dura.records.places import Place
from dura.store import failure_reasons, undo_steps
from dura.store.lookup import readable
from dura.store.open_calls import place_in, read_open_calls
from dura.store.rewinding import CheckpointHead, Past


def note(
    tx: Transaction, past: Past, dropped: Collection[CheckpointHead], *, goes_back: bool, has_failed: bool
) -> None:
    """Store the original order of a requeued task's calls, and whether all its undo steps are known.

    If `goes_back` is true, no order is stored, because the last remaining outcome shows the task's position.
    `has_failed` says whether the task has failed with nothing to undo.
    """
    stored_place, stored_owed = tx.execute(
        "SELECT requeued_from, owed FROM tasks WHERE task_id = ?", (past.task_id,)
    ).fetchone()
    place = None if goes_back else _place(tx, stored_place, past, dropped)
    owed = readable(stored_owed)
    # Unless its undo steps are known to be complete, a cancellation replays the function up to the last outcome.
    # The function may never get there again, because that outcome may belong to the handler of a deleted failure.
    is_complete = (isinstance(owed, dict) and owed.get("after") == past.last_finished()) or (
        has_failed and not undo_steps.registered(tx.connection, past.task_id)
    )
    tx.execute(
        "UPDATE tasks SET requeued_from = ?, owed = ? WHERE task_id = ?",
        (
            json.dumps(place._asdict()) if place and place.open else None,
            json.dumps(Owed(past.last_finished(without=dropped))._asdict()) if is_complete else None,
            past.task_id,
        ),
    )


def _place(tx: Transaction, stored: str | None, past: Past, dropped: Collection[CheckpointHead]) -> Place:
    earlier = place_in(stored) or Place({}, {})
    deleted: dict[str, str | None] = {}
    writes: dict[str, str | None] = {}
    last = None  # The name of the latest outcome that is kept. A cancelled call counts too.
    for each in past.outcomes:
        if each.kind == OutcomeKind.WRITE:
            if deleted:
                writes[each.step] = last
        elif each.kind in (OutcomeKind.TIMER, OutcomeKind.STEP_SPAWN):
            continue
        elif each in dropped:
            deleted[each.step] = last
        else:
            last = each.step
    # Only `OWED` and `ACTIVITY` need saving, since the next run overwrites the first and has its own version
    # of the second. `WAITS` is empty once the task has ended, but `OWED` covers its calls. `FAILED_CALLS`
    # outlasts the requeue.
    sources = (Source.OWED, Source.ACTIVITY)
    calls = read_open_calls(tx.connection, past.task_id, past.run_id, past.by_step(), sources)
    unfinished = dict.fromkeys(
        sorted(name for name in calls.names(*sources) if name not in calls.outcomes), last
    )
    # A call that is requeued a second time keeps its original position.
    known = {call: deleted.get(before or "", before) for call, before in earlier.open.items()}
    handled = {call: of for call, of in failure_reasons.handled_in(past.reason).items() if of in deleted}
    return Place(deleted | writes | unfinished | known, {**earlier.handled, **handled})
