"""Which payloads the waits for an event expect, and the payloads that a task has received and cannot read."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from dura.errors import Unfit
from dura.records.constants import UNFIT_PAYLOAD
from dura.records.outcomes import History
from dura.states import OutcomeKind
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction
from dura.store.lifecycle import transitions
from dura.store.lifecycle.outcomes import has_kind
from dura.store.lifecycle.waking import ALL_ROWS
from dura.stored_json.codec import decode, record_of

EXPECTED_FORMS: Final = """
    SELECT payload_form, min(step_name) AS step_name, count(*) AS waits FROM (
        SELECT payload_form, step_name FROM waits
        WHERE event_name = :event AND (timeout_at IS NULL OR timeout_at >= :now) AND unreached IS NULL
        AND NOT EXISTS (SELECT 1 FROM events WHERE event_name = :event) LIMIT :most) w
    GROUP BY payload_form
"""
"""The different forms of the waits that an event would end if it were emitted now. NULL stands for waits that have none."""

UNFIT_PAYLOAD_OF_RUN: Final = """
    SELECT unfit_payload, claim_token FROM runs WHERE run_id = ? AND unfit IS NOT NULL AND unfit_payload IS NOT NULL
"""

_NO_PROGRESS: Final = (OutcomeKind.TIMER, OutcomeKind.CANCELLED, OutcomeKind.STEP_SPAWN, OutcomeKind.WRITE)
"""Outcomes that may be deleted again, or that a history keeps apart."""


class UnfitPayload(NamedTuple):
    """An event's payload that the code of a waiting step has refused."""

    step: str
    form: str | None
    """JSON: what the code expects, if its type has a form."""
    claim: int
    """The token of the worker that has found it out. Another worker may have other code, so a later claim outdates the record."""
    outcomes: int
    """How many outcomes the task had then, without those of `_NO_PROGRESS`."""


def expected_forms(connection: Connection, event: str, now: str) -> list[str]:
    """The forms (JSON) of which an event's payload should fit one. There are none unless tasks wait, and all have recorded a form."""
    rows = connection.execute(EXPECTED_FORMS, {"event": event, "now": now, "most": ALL_ROWS})
    forms = [form for form, *_ in rows.fetchall()]
    return [] if None in forms else sorted(forms)


def defer(
    tx: Transaction, run_id: str, token: int, why: Unfit, history: History, *, seems_used: bool
) -> float:
    """`transitions.defer` because of a payload, which is recorded as replaceable unless earlier code has gone on with it.

    Args:
        tx: The transaction.
        run_id: The run.
        token: That of the caller's claim.
        why: The error, which names the wait.
        history: As the claim has read it at its start.
        seems_used: Whether that history goes on after the payload. It does not count what runs have stored that refused the payload:
            other branches of an async function go on beside the wait, and so do `finally` blocks.
    """
    assert why.wait is not None, "only the error of a payload comes here"
    step, form = why.wait
    run = transitions.require_held(tx, run_id, token)
    (recorded,) = tx.execute("SELECT unfit_payload FROM runs WHERE run_id = ?", (run_id,)).fetchone()
    before = record_of(UnfitPayload, decode(recorded)) if recorded else None
    at_start = sum(each.kind not in _NO_PROGRESS for each in history.outcomes.values())
    if seems_used and (before is None or before.step != step or before.outcomes < at_start):
        return transitions.defer(tx, run_id, token, str(why))
    (outcomes,) = tx.execute(
        f"SELECT count(*) FROM checkpoints WHERE task_id = ? AND NOT {has_kind(_NO_PROGRESS)}",  # noqa: S608 - constants
        (run.task_id,),
    ).fetchone()
    record = json.dumps(UnfitPayload(step, form, token, outcomes)._asdict())
    tx.execute("UPDATE runs SET unfit_payload = ? WHERE run_id = ?", (record, run_id))
    return transitions.defer(tx, run_id, token, why.about(UNFIT_PAYLOAD))


def unfit_payload(connection: Connection, run_id: str) -> UnfitPayload | None:
    """The payload that holds a run up, if an operator may replace it."""
    row = connection.execute(UNFIT_PAYLOAD_OF_RUN, (run_id,)).fetchone()
    found = None if row is None else record_of(UnfitPayload, decode(row[0]))
    return found if found is not None and found.claim == row[1] else None
