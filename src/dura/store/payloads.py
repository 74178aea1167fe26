"""Finds the payload types that the waits for an event expect, and records payloads that a task rejects.

A "form" is the JSON Schema of the expected type. A payload that does not match the type is "unfit".
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import Unfit
from dura.records.constants import UNFIT_PAYLOAD
from dura.store import held, settle
from dura.store.outcomes import peek
from dura.store.waking import ALL_ROWS
from dura.stored_json.codec import decode

EXPECTED_FORMS: Final = """
    SELECT payload_form, min(step_name) AS step_name, count(*) AS waits FROM (
        SELECT payload_form, step_name FROM waits
        WHERE event_name = :event AND (timeout_at IS NULL OR timeout_at >= :now) AND unreached IS NULL
        AND NOT EXISTS (SELECT 1 FROM events WHERE event_name = :event) LIMIT :most) w
    GROUP BY payload_form
"""
"""Selects the distinct payload schemas of the open waits for an event. NULL represents waits without one."""

UNFIT_PAYLOAD_OF_RUN: Final = """
    SELECT unfit_payload, claim_token FROM runs WHERE run_id = ? AND unfit IS NOT NULL AND unfit_payload IS NOT NULL
"""


class UnfitPayload(NamedTuple):
    """An event's payload that the code of a waiting step has refused."""

    step: str
    form: str | None
    """The JSON Schema of the payload that the code expects, or None if its type has none."""
    claim: int
    """The token of the claim that rejected the payload. A later claim, which may have other code, voids the record."""


def expected_forms(connection: Connection, event: str, now: str) -> list[str]:
    """Return the JSON Schemas that the waits for an event expect. A payload should match at least one.

    The list is empty if no task is waiting, or if any wait has no schema.
    """
    rows = connection.execute(EXPECTED_FORMS, {"event": event, "now": now, "most": ALL_ROWS})
    forms = [form for form, *_ in rows.fetchall()]
    return [] if None in forms else sorted(forms)


def defer(tx: Transaction, run_id: str, token: int, why: Unfit, *, seems_used: bool) -> float:
    """Defer a run whose code rejects an event's payload, and return the result of `settle.defer`.

    The payload is recorded as one that an operator may replace, unless earlier code has already used it.

    Args:
        tx: The write transaction.
        run_id: The run's id.
        token: The token of the caller's claim.
        why: The error, which names the wait.
        seems_used: Whether the task's history continues after the payload. That does not count for a payload
            that is marked as unchecked, since `finally` blocks and other branches of an async function keep
            running after a refusal.
    """
    assert why.wait is not None, "only the error of a payload comes here"
    step, form = why.wait
    task_id = held.require_held(tx, run_id, token).task_id
    if seems_used and not ((outcome := peek(tx.connection, task_id, step)) and outcome.is_unchecked):
        return settle.defer(tx, run_id, token, str(why))
    tx.execute(
        "UPDATE checkpoints SET unchecked = 1 WHERE task_id = ? AND checkpoint_name = ?", (task_id, step)
    )
    record = json.dumps(UnfitPayload(step, form, token)._asdict())
    tx.execute("UPDATE runs SET unfit_payload = ? WHERE run_id = ?", (record, run_id))
    return settle.defer(tx, run_id, token, why.about(UNFIT_PAYLOAD))


def unfit_payload(connection: Connection, run_id: str) -> UnfitPayload | None:
    """Return the rejected payload that blocks a run, if an operator may replace it, or else None."""
    row = connection.execute(UNFIT_PAYLOAD_OF_RUN, (run_id,)).fetchone()
    found = None if row is None else UnfitPayload(**decode(row[0]))
    return found if found is not None and found.claim == row[1] else None
