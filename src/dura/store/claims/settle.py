"""Ends a claim: the run completes, fails, sleeps or is cancelled.

| From | By | To |
| --- | --- | --- |
| running | `complete_all` | completed |
| running | `fail` | failed; a new attempt is pending or sleeping, if there is to be one |
| pending, sleeping | `fail`, at its task's deadline | failed |
| running | `put_to_sleep`, `defer` | sleeping |
| running | `give_back` | pending |
| pending, running, sleeping | `cancel` | cancelled |

A task always has the state of its latest run, so each function changes both. It also counts the transition,
and how many idle workers the commit should wake. A task that may have undo steps fails or is cancelled in two
stages: `undo_first` gives it a last execution, and `end_undone` ends it after that.

The other changes of state are in `insert_tasks`, `claim_runs` and `wake_runs.make_pending`. Besides,
`concurrency_limits` lets tasks wait for their slots, `restart` completes a run, and `damaged_runs` fails runs
that cannot be read. `postgres/hot_path.sql` repeats `complete_all`.
"""

import json
from collections.abc import Collection, Sequence
from dataclasses import asdict
from typing import Final

from dura.base.clock import FOREVER, add_seconds
from dura.base.ids import new_id
from dura.base.states import SleepCause, State, UnfitKind
from dura.db.settlement import Settlement
from dura.db.statement import with_fragments
from dura.db.tables.task_counters import count_failure
from dura.db.transaction import RetryIndividually, Transaction
from dura.errors import raised_by_dura
from dura.records.code_change import CodeChange
from dura.records.step_outcomes import SQL_ENDING_CLAIM, Ending
from dura.retry import UNREADABLE_STRATEGY_DELAY, deferral_seconds, next_delay
from dura.store.claims.fencing import RUN_BY_ID, record_not_called, record_stop, require_held
from dura.store.queries.engine_queries import readable
from dura.store.scheduling.concurrency_limits import SLOT_TO_GIVE_UP, free_slots, take_slot
from dura.store.spawning.spawn_notifications import report_failure
from dura.store.steps.discrepancies import HAS_UNREAD, record_unread
from dura.store.steps.failure_reasons import columns_of
from dura.store.undo.descendants import finishes_for, record_reactions
from dura.store.undo.undo_question import ask
from dura.store.waits.saved_sleeps import record_sleeps
from dura.store.waits.wake_runs import (
    LIMITED,
    Run,
    end_waits,
    make_pending,
    tell_linked,
    wake_those_that_await,
)
from dura.values.stored_json import decode

_CANCELLED_SINCE: Final = (
    f"{SQL_ENDING_CLAIM} IS (SELECT claim_token FROM runs WHERE run_id = last_attempt_run)"  # noqa: S608 - a constant
)
"""SQL for whether a task with an `ending` was cancelled during its current claim, which therefore ran no undo steps."""

_COMPLETE_RUN: Final = """
    UPDATE runs SET state = 'completed', completed_at = ?, result = '', claim_expires_at = NULL
    WHERE run_id = ? AND +state = 'running' AND claim_token = COALESCE(?, claim_token)
"""

_COMPLETE_TASK: Final = f"""
    UPDATE tasks SET state = 'completed', completed_payload = ?, terminal_at = ?
    WHERE task_id = ? AND (ending IS NULL OR NOT {_CANCELLED_SINCE})
"""  # noqa: S608 - constants

_COMPLETE_PLAIN_TASK: Final = f"{_COMPLETE_TASK} AND NOT ({HAS_UNREAD})"
"""Also leaves out a task that has unread messages, which its end has to report."""

_FAIL_RUN: Final = """
    UPDATE runs SET state = 'failed', failed_at = :now, failure_reason = :reason, error_type = :error_type,
        error_origin = :error_origin, failed_step = :failed_step, uses_attempt = :uses_attempt,
        is_final = :is_final, gave_up = :gave_up, claim_expires_at = NULL, sleep_cause = NULL, wake_event = NULL
    WHERE run_id = :run
"""

_TASK_RULES: Final = with_fragments(f"""
    SELECT @strategy_bytes, max_attempts, undoes, CASE WHEN ending IS NULL THEN deadline_at END,
           ending IS NOT NULL, ending IS NOT NULL AND {_CANCELLED_SINCE}, {HAS_UNREAD}
    FROM tasks WHERE task_id = ?
""")  # noqa: S608 - constants
"""Selects what decides how a task goes on after a run that has not completed. Undo steps have no deadline."""


def complete(tx: Transaction, run_id: str, token: int | None, result: str, *, undone: bool = False) -> None:
    """Mark the caller's run and its task as completed with `result` (JSON)."""
    run = require_held(tx, run_id, token)
    done = Settlement(run.run_id, run.task_id, run.queue, run.name, None, run.linked, result, undone=undone)
    complete_all(tx, [done])


def complete_all(tx: Transaction, settlements: Sequence[Settlement]) -> None:
    """Mark running runs and their tasks as completed. The caller must have locked them.

    Raises:
        RetryIndividually: There are several runs, and one is no longer held or needs special handling.
        EngineError: There is one run, and its worker no longer holds it. Nothing was changed.
    """
    runs, tasks, waits, linked = [], [], [], []
    for done in settlements:
        runs.append((tx.now, done.run_id, done.token))
        tasks.append((done.result, tx.now, done.task_id))
        waits.append((done.task_id,))
        if done.linked:
            linked.append(done.task_id)
    # Reading a `rowcount` takes a round trip to a server, so those of several runs are read together at the end.
    only = settlements[0] if len(settlements) == 1 else None
    changed_runs = tx.executemany(_COMPLETE_RUN, runs)
    if only and not changed_runs.rowcount:
        require_held(tx, only.run_id, only.token)
    changed_tasks = tx.executemany(_COMPLETE_PLAIN_TASK, tasks)
    if only and not changed_tasks.rowcount:
        if not tx.changes(_COMPLETE_TASK, tasks[0]):
            _return_cancelled(tx, only.run_id, undone=only.undone)
            return
        record_unread(tx, only.task_id, only.name)
    # A task that others wait for has a row in `waits`.
    may_be_awaited = tx.executemany("DELETE FROM waits WHERE task_id = ?", waits).rowcount
    if not only and min(changed_runs.rowcount, changed_tasks.rowcount) < len(settlements):
        raise RetryIndividually
    for done in settlements:
        tx.count_transition(done.queue, done.name, State.RUNNING, State.COMPLETED)
        if may_be_awaited:
            wake_those_that_await(tx, done.task_id)
    if linked:
        tell_linked(tx, *linked)


def _return_cancelled(tx: Transaction, run_id: str, *, undone: bool) -> None:
    """Revert the completion of a run whose task was cancelled while it ran.

    If `undone` is set, the task ends as cancelled. Otherwise the run becomes pending, to run the undo steps.
    """
    tx.execute(
        "UPDATE runs SET state = 'pending', completed_at = NULL, result = NULL WHERE run_id = ?", (run_id,)
    )
    run = Run(*tx.execute(RUN_BY_ID, (run_id,)).fetchone()[: len(Run._fields)])
    if undone:
        tx.execute("UPDATE tasks SET ending = NULL WHERE task_id = ?", (run.task_id,))
        cancel(tx, run, State.RUNNING)
    else:
        make_pending(tx, run, State.RUNNING, available_at=tx.now)


def fail(
    tx: Transaction,
    run: Run,
    reason: str,
    *,
    retryable: bool,
    delay: float | None = None,
    undone: bool = False,
    asks: bool = False,
    on_purpose: bool = False,
    before: State = State.RUNNING,
    reactions: Collection[str] = (),
) -> None:
    """Fail a run with `reason` (JSON), and either schedule the task's next attempt or fail the task too.

    A task that may have undo steps does not fail yet: its run becomes due again to run them. The same happens
    if the task was cancelled while it ran.

    Args:
        tx: The open transaction.
        run: The run that failed.
        reason: The failure reason as JSON.
        retryable: Whether the task's retry strategy may schedule another attempt.
        delay: Seconds until the next attempt, or None to use the retry strategy.
        undone: Whether the task has nothing left to undo.
        asks: Whether to ask an operator before running the undo steps.
        on_purpose: Whether the failure is a decision, such as a `GiveUp`. See `Ending.is_accident`.
        before: The run's current state. It is not `running` if the run fails permanently without a worker.
        reactions: The calls that have handled the failure (see `descendants.record_reactions`).
    """
    rules = tx.execute(_TASK_RULES, (run.task_id,)).fetchone()
    strategy, max_attempts, undoes, deadline, ends, cancelled_since, has_unread = rules
    if cancelled_since:
        make_pending(tx, run, State.RUNNING, available_at=tx.now)
        return
    has_attempts = max_attempts is None or run.attempt < max_attempts
    if not (has_attempts or ends):
        delay = None
    elif delay is None and retryable and has_attempts:
        try:
            delay = next_delay(decode(strategy), run.attempt, max_attempts)
        except raised_by_dura(ValueError, RecursionError):
            delay = UNREADABLE_STRATEGY_DELAY
    # From here on, a delay of None means that no attempt follows.
    if delay is None:
        record_reactions(tx, run.task_id, reactions)
    may_owe = delay is None and undoes and not undone and (asks or not ends)
    if may_owe and not asks:
        undo_first(tx, run, State.RUNNING, State.FAILED, reason)
        if not on_purpose:
            change_ending(tx, run.task_id, is_accident=True)
        return
    tx.execute(
        _FAIL_RUN, {"now": tx.now, "reason": reason, "run": run.run_id, **columns_of(readable(reason))}
    )
    latest = deadline or FOREVER
    if may_owe:
        ask(tx, run, add_attempt(tx, run, State.RUNNING, latest), reason, is_undoing=bool(ends))
    elif delay is not None:
        due_at = add_seconds(tx.now, delay) if delay > 0 else tx.now
        add_attempt(tx, run, State.RUNNING, min(due_at, max(latest, tx.now)))
    else:
        # A task that was replaced while it was being cancelled has now failed to undo, which needs a repair.
        tx.execute(
            "UPDATE tasks SET state = 'failed', terminal_at = ?, last_attempt_run = ?, replaced_at = NULL "
            "WHERE task_id = ?",
            (tx.now, run.run_id, run.task_id),
        )
        record_sleeps(tx, run.task_id)
        end_waits(tx, run)
        tx.count_transition(run.queue, run.name, before, State.FAILED)
        report_failure(tx, run.task_id, run.name, reason)
        if has_unread:
            record_unread(tx, run.task_id, run.name)
    count_failure(tx, run.run_id)


def fail_settled(tx: Transaction, run: Run, settlement: Settlement) -> None:
    """Fail a running run as its settlement says, or let it resume later if it was only interrupted."""
    never_called = settlement.not_called and record_not_called(tx, run.task_id, settlement.token)
    if settlement.interrupted:
        if settlement.stopped:
            record_stop(tx, run.run_id, settlement.token)
        _pause(tx, run, settlement.delay)
        return
    # An ancestor that waits to undo has already taken the decision.
    is_decided = bool(run.linked and finishes_for(tx.connection, run.task_id))
    fail(
        tx, run, settlement.reason, retryable=settlement.retryable, delay=settlement.delay,
        undone=settlement.undone or never_called, asks=settlement.asks and not is_decided,
        reactions=settlement.reactions, on_purpose=settlement.on_purpose or is_decided,
    )  # fmt: skip


def _pause(tx: Transaction, run: Run, seconds: float | None) -> None:
    """Make a running run resume after `seconds`, or sooner if its task is cancelled or reaches its deadline.

    If `seconds` is None, the run becomes pending and keeps its position in the queue.
    """
    if seconds is None:
        make_pending(tx, run, State.RUNNING)
        return
    _, _, _, deadline, _, cancelled_since, _ = tx.execute(_TASK_RULES, (run.task_id,)).fetchone()
    until = min(add_seconds(tx.now, seconds), deadline or FOREVER)
    if cancelled_since or until <= tx.now:
        make_pending(tx, run, State.RUNNING, available_at=tx.now)
    else:
        put_to_sleep(tx, run, SleepCause.BACKOFF, until)


def add_attempt(
    tx: Transaction, run: Run, before: str, available_at: str, cause: SleepCause = SleepCause.BACKOFF
) -> str:
    """Insert the run that follows the ended `run`, and return its id. `before` is the task's current state."""
    run_id, sleeps = new_id(), available_at > tx.now
    state = State.SLEEPING if sleeps else State.PENDING
    tx.execute(
        """
        INSERT INTO runs (run_id, task_id, attempt, state, available_at, priority, queue, sleep_cause)
        VALUES (?, ?, ?, ?, ?, ?, ?, ?)
        """,
        (run_id, run.task_id, run.attempt + 1, state, available_at, run.priority, run.queue,
         cause if sleeps else None),
    )  # fmt: skip
    _update_task(
        tx,
        run,
        "UPDATE tasks SET state = ?, attempts = ?, max_attempts = max(max_attempts, attempts + 1), "
        "last_attempt_run = ?, terminal_at = NULL WHERE task_id = ?",
        (state, run.attempt + 1, run_id, run.task_id),
    )
    tx.execute("UPDATE waits SET run_id = ? WHERE task_id = ?", (run_id, run.task_id))
    tx.count_transition(run.queue, run.name, before, state)
    tx.workers_to_wake += 1
    if run.linked == LIMITED and not sleeps:
        take_slot(tx, run.task_id)
    return run_id


def _update_task(tx: Transaction, run: Run, update: str, values: tuple[object, ...]) -> None:
    """Execute `update` on a task that stops running, and free its slot if it has `limit_only_running`."""
    if run.linked != LIMITED:
        tx.execute(update, values)
        return
    [(key,)] = tx.execute(f"{update} RETURNING {SLOT_TO_GIVE_UP}", values).fetchall()
    if key is not None:
        free_slots(tx, [run.task_id], key)


def give_back(tx: Transaction, run_id: str, token: int | None, *, keeps_place: bool = False) -> None:
    """End the caller's claim as if it had never been made: the run is due now, with the same attempt.

    It goes to the back of its queue, unless it `keeps_place`.
    """
    run = require_held(tx, run_id, token)
    make_pending(tx, run, State.RUNNING, available_at=None if keeps_place else tx.now)


def put_to_sleep(
    tx: Transaction, run: Run, cause: SleepCause, until: str, *, wake_event: str | None = None
) -> None:
    """Put a running run to sleep until the time `until`, which may be `FOREVER`, or until `wake_event`."""
    tx.execute(
        "UPDATE runs SET state = 'sleeping', sleep_cause = ?, wake_event = ?, available_at = ?, claimed_by = NULL, "
        "claim_expires_at = NULL WHERE run_id = ?",
        (cause, wake_event, until, run.run_id),
    )
    _update_task(tx, run, "UPDATE tasks SET state = 'sleeping' WHERE task_id = ?", (run.task_id,))
    tx.count_transition(run.queue, run.name, State.RUNNING, State.SLEEPING)
    tx.workers_to_wake += until != FOREVER


def defer(
    tx: Transaction,
    run_id: str,
    token: int | None,
    unfit: str | None = None,
    kind: UnfitKind | None = None,
    *,
    not_called: bool = False,
    min_seconds: float = 0.0,
) -> float:
    """Put the caller's run to sleep so that another worker can run it, and return the delay in seconds.

    `unfit` says why the caller's handler cannot run it, if the caller has a handler.
    """
    run = require_held(tx, run_id, token)
    if not_called:
        record_not_called(tx, run.task_id, token)
    delay = max(deferral_seconds(run.deferrals), min_seconds)
    put_to_sleep(tx, run, SleepCause.DEFERRED, add_seconds(tx.now, delay))
    tx.execute(
        "UPDATE runs SET deferrals = deferrals + 1, unfit = ?, unfit_kind = ? WHERE run_id = ?",
        (unfit, kind, run_id),
    )
    return delay


def defer_for_change(
    tx: Transaction, run_id: str, token: int, unfit: str, change: CodeChange, *, not_called: bool
) -> float:
    """Do what `defer` does, and record the two calls between which changed code may be mistaken."""
    delay = defer(tx, run_id, token, unfit, not_called=not_called)
    record = json.dumps({"change": asdict(change), "claim": token})
    tx.execute("UPDATE runs SET unfit_payload = ? WHERE run_id = ?", (record, run_id))
    return delay


def cancel(tx: Transaction, run: Run, before: str) -> None:
    """Mark an unfinished task and its latest run as cancelled."""
    [(has_unread,)] = tx.execute(
        f"UPDATE tasks SET state = 'cancelled', terminal_at = ? WHERE task_id = ? RETURNING {HAS_UNREAD}",  # noqa: S608 - a constant
        (tx.now, run.task_id),
    ).fetchall()
    if has_unread:
        record_unread(tx, run.task_id, run.name)
    tx.execute(
        "UPDATE runs SET state = 'cancelled', claim_expires_at = NULL, sleep_cause = NULL, wake_event = NULL "
        "WHERE task_id = ? AND state IN ('pending', 'running', 'sleeping')",
        (run.task_id,),
    )
    record_sleeps(tx, run.task_id)
    end_waits(tx, run)
    tx.count_transition(run.queue, run.name, before, State.CANCELLED)


def cancel_unstarted(tx: Transaction, task_ids: Sequence[str], cancellation: str) -> set[str]:
    """Cancel those of these locked tasks that are simply pending, in a few statements, and return their ids.

    They were never claimed, and have no limit, no message and no waiter. Most tasks of a large family are such.
    """
    rows = tx.execute(
        f"""
        SELECT task_id, last_attempt_run, queue, task_name, parent_id, parent_step
        FROM json_each(?) pick CROSS JOIN tasks ON tasks.task_id = pick.value
        WHERE state || '' = 'pending' AND first_started_at IS NULL AND attempts = 1 AND limit_key IS NULL
        AND NOT ({HAS_UNREAD}) AND (SELECT 1 FROM waits w WHERE w.task_id = tasks.task_id LIMIT 1) IS NULL
        """,  # noqa: S608 - a constant
        (json.dumps(task_ids),),
    ).fetchall()
    if not rows:
        return set()
    tx.execute(
        "UPDATE tasks SET state = 'cancelled', terminal_at = ?, cancellation = ? "
        "WHERE task_id IN (SELECT value FROM json_each(?))",
        (tx.now, cancellation, json.dumps([row[0] for row in rows])),
    )
    tx.execute(
        "UPDATE runs SET state = 'cancelled' WHERE run_id IN (SELECT value FROM json_each(?))",
        (json.dumps([row[1] for row in rows]),),
    )
    one_of_each_group = {}
    for task_id, _, queue, name, parent, step in rows:
        tx.count_transition(queue, name, State.PENDING, State.CANCELLED)
        one_of_each_group[parent, step] = task_id
    tell_linked(tx, *one_of_each_group.values())
    return {row[0] for row in rows}


def undo_first(tx: Transaction, run: Run, before: str, ends_as: State, reason: str) -> None:
    """Schedule a last execution that runs a task's undo steps, after which the task ends as `ends_as`.

    `reason` is the JSON reason for that end. A running run that is being cancelled stays with its worker,
    which notices at its next step. The result of the current step is thus stored, and can be undone. The
    claim's token is recorded, so that another claim follows however this one ends.
    """
    stays = before == State.RUNNING and ends_as == State.CANCELLED
    claim = tx.execute(RUN_BY_ID, (run.run_id,)).fetchone()[-1] if stays else None
    ending = Ending.first_text(ends_as, reason, claim)
    tx.execute("UPDATE tasks SET ending = ? WHERE task_id = ?", (ending, run.task_id))
    tx.invalidates_claims = True
    if not stays and before != State.PENDING:
        make_pending(tx, run, State(before), available_at=tx.now)


def change_ending(tx: Transaction, task_id: str, **fields: object) -> None:
    """Set some fields of the `Ending` of a task that the caller has locked."""
    (text,) = tx.execute("SELECT ending FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    if isinstance(text, str):
        changed = Ending.changed_text(text, **fields)
        tx.execute("UPDATE tasks SET ending = ? WHERE task_id = ?", (changed, task_id))


def end_undone(
    tx: Transaction, run: Run, reason: str | None, undo_steps: Sequence[str] = (), *, only_exits: bool = False
) -> None:
    """End a task whose steps were undone. It fails with `reason` (JSON), or is cancelled if `reason` is None.

    `undo_steps` and `only_exits` are stored in the task's `Ending`, which explains them.
    """
    change_ending(tx, run.task_id, is_undone=True, undo_steps=undo_steps, only_exits=only_exits)
    if reason is None:
        cancel(tx, run, State.RUNNING)
    else:
        fail(tx, run, reason, retryable=False, undone=True)
