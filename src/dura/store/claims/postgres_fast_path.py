"""Runs the two most frequent operations as one statement each, for all waiting workers.

These are storing the result of a step, and a "turn", in which a worker settles one run and claims the next.

On PostgreSQL, the SQL functions in db/postgres/hot_path.sql handle only the common case, in one round trip
that includes the commit. They decline everything else without writing: failures, lost claims, a parent's last
child, limits per key, runs that have become due, and claims that prefer awaited runs. The general operation,
which is shared with SQLite, then does the work.

A process sends one batch at a time, because a second would load the server heavily, and would help only tasks
that do almost nothing.
"""

import json
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any, Final

from dura.db.postgres import failover
from dura.db.postgres.connection import Rows
from dura.db.postgres.database import Operations, Reply
from dura.db.postgres.row_locks import ServerTransaction
from dura.db.settlement import Settlement
from dura.db.transaction import Transaction
from dura.db.write_queue import WriteRequest
from dura.records.step_outcomes import Stored
from dura.store.claims import claim_runs
from dura.store.claims.claim_runs import ClaimRequest, ClaimRow, kind_of
from dura.store.claims.settle_and_claim import Turn, TurnResult, ask_outlook, settle_and_claim
from dura.store.steps.checkpoints import Result, keep_all
from dura.store.waits.streams import append_all
from dura.store.waits.wake_runs import LIMITED

_TAKE_TURNS: Final = "SELECT take_turns(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"

_UNLESS_LOST: Final = f" WHERE NOT EXISTS ({failover.LOST_STEPS})"


def _frees_slot(request: WriteRequest[Any]) -> bool:
    """Whether a request settles the run of a task with a limit."""
    done = request.argument.settlement if request.operation is settle_and_claim else None
    return done is not None and done.linked == LIMITED


def _send_turns(tx: ServerTransaction, turns: Sequence[Turn], now: str) -> Reply | None:
    done = [turn.settlement for turn in turns if turn.settlement is not None]
    requests = [turn.request for turn in turns if turn.request is not None]
    if len(requests) < len(turns) or len(set(map(kind_of, requests))) > 1 or requests[0].only is not None:
        return None
    if any(each.result is None or each.token is None or each.linked == LIMITED for each in done):
        return None
    check_due = tx.due_timer.is_due(now)
    tx.frees_room |= bool(done)
    rows = _call_take_turns(tx, done, requests, check_due=check_due)
    askers = [each.note_outlook for each in requests if each.note_outlook is not None]
    fetch_outlook = ask_outlook(tx.server, requests[0].queues) if askers else lambda: None

    def reply() -> list[TurnResult] | None:
        (answer,) = rows.fetchone() or (None,)
        if answer is None:
            return None
        claims, more = _claims(answer, requests)
        outlook = None if more else fetch_outlook()
        for note_outlook in askers:
            note_outlook(outlook)
        if more:
            tx.due_timer.expire()
        elif check_due or len(claims) < len(turns):
            tx.due_timer.restart(now)
        return [TurnResult(None, each, more) for each, _ in zip_longest(claims, turns)]

    return reply


def _send_results(tx: ServerTransaction, results: Sequence[Result], now: str) -> Reply | None:
    if any(each.lease_seconds is not None and each.renew_at < now for each in results):
        return None
    steps, values, run_ids, task_ids, tokens, cached, _, _, took, codes, roles, calls = zip(
        *results, strict=True
    )
    tx.invalidates_claims |= not all(cached)
    rows = tx.server.execute(
        "SELECT keep_steps(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        (tx.given_now, steps, values, run_ids, task_ids, tokens, took, codes, roles, calls),
    )
    return lambda: [Stored(each.value, each.renew_at) for each in results] if rows.fetchone()[0] else None


def _take_turns(tx: Transaction, turns: Sequence[Turn]) -> list[TurnResult]:
    checked = [Turn(done and failover.checked(tx.connection, done), request) for done, request in turns]
    assert isinstance(tx, ServerTransaction)
    # This query is sent with the first exchange. It saves four round trips that would otherwise be made while
    # holding the locks of limit keys.
    due = tx.execute("SELECT is_anything_due(COALESCE(?, time_text(clock_timestamp())))", (tx.given_now,))
    return settle_and_claim(tx, checked, _claim, lambda: not due.fetchone()[0])


def _claim(tx: Transaction, requests: Sequence[ClaimRequest]) -> list[ClaimRow]:
    """Do the work of `claim_runs.claim`, with the pending runs that no other transaction has locked."""
    assert isinstance(tx, ServerTransaction)
    if requests[0].only is not None:
        return claim_runs.claim(tx, requests)
    (answer,) = _call_take_turns(tx, [], requests, check_due=False).fetchone()
    return _claims(answer, requests)[0]


def _call_take_turns(
    tx: ServerTransaction, done: Sequence[Settlement], requests: Sequence[ClaimRequest], *, check_due: bool
) -> Rows:
    first, stored = requests[0], failover.named_in(() if tx.server.has_seen_all else done)
    return tx.server.execute(
        _TAKE_TURNS + _UNLESS_LOST if stored[0] else _TAKE_TURNS,
        (
            tx.given_now,
            check_due,
            [each.run_id for each in done],
            [each.task_id for each in done],
            [each.token for each in done],
            [each.result for each in done],
            None if first.queues is None else sorted(set(first.queues)),
            claim_runs.ANY_PRIORITY if first.max_priority is None else first.max_priority,
            float(first.lease_seconds),
            claim_runs.token_step(),
            [each.worker_id for each in requests],
            None if first.names is None else list(first.names),
            *(stored if stored[0] else ()),
        ),
    )


def _claims(answer: str, requests: Sequence[ClaimRequest]) -> tuple[list[ClaimRow], bool]:
    expires_at, rows, more = json.loads(answer)
    pairs = zip(rows or (), requests, strict=False)
    return [ClaimRow._make((*row, one.worker_id, one.lease_seconds, expires_at)) for row, one in pairs], more


OPERATIONS: Final = Operations(
    in_one_statement={settle_and_claim: _send_turns, keep_all: _send_results},
    replaced={settle_and_claim: _take_turns},
    frees_slot=_frees_slot,
    idempotent=keep_all,
    appends_items=append_all,
)
