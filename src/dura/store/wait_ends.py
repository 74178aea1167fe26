"""Decides whether a single wait has ended, and with which outcome.

A wait belongs to a step of a task. Its deadline is set when the step first waits, and holds across retries.
The wait is removed when the outcome is stored or the task ends.

An event that was emitted at or before the deadline counts, however late a worker checks. So `emit` only wakes
runs whose deadline has not passed, and a resumed step compares the time of the event with its deadline. In
the checkpoint, a payload of None is JSON null, and a timeout is SQL NULL.

A step that is resumed more than a year after its deadline waits again. We assume that the clock was
corrected, as on a machine without a battery, whose clock starts in 1970.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.reserved import (
    AWAITED,
    POLL_EVENT,
    WaitKind,
    wait_target,
    waiting_task,
)
from dura.base.states import OutcomeKind
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.errors import StepConflict, TaskNotFound
from dura.records.outcomes import FIRED, REMOVED, TIMED_OUT, Stored
from dura.store import kept_times, mailbox
from dura.store.asked import is_same_question
from dura.store.held import LEASE, RUN_BY_ID
from dura.store.lookup import ENDING, TASK_END, failed_children, has_live_children, task_end
from dura.store.notices import report_question
from dura.store.outcomes import OUTCOME, forget, peek, write
from dura.store.rates import waiting_turn
from dura.store.wait import Wait
from dura.store.waking import ALL_ROWS, Run

_REGISTERED: Final = (
    "SELECT event_name, timeout_at, question, gathered, payload_form FROM waits "
    "WHERE task_id = ? AND step_name = ?"
)
_EMITTED: Final = "SELECT emitted_at, rowid, payload, classes FROM events WHERE event_name = ?"

_YEAR_SECONDS: Final = 365 * 86_400.0


class WaitEnd(NamedTuple):
    """When a wait ended, and with which outcome."""

    at: str
    rank: int
    """Tie-breaker for waits that ended at the same time: events in the order of emission, then timeouts."""
    outcome: Stored
    is_new: bool = True
    """Whether the outcome has to be stored."""
    message: int | None = None
    """The number of the message that ended the wait, or None if it was not a message."""
    deadline: str | None = None
    """The wait's deadline, if it has one and was ended by an event or message."""


class OpenWait(NamedTuple):
    """A wait that has not ended yet."""

    event: str
    deadline: str | None


class _Registered(NamedTuple):
    """The stored `waits` row of a step that has waited before."""

    event: str
    deadline: str | None
    question: str | None
    is_gathered: int | None
    payload_form: str | None


def examine(tx: Transaction, wanted: Wait, run: Run) -> WaitEnd | OpenWait:
    """Return a `WaitEnd` if the wait has ended. Otherwise, record the wait and return an `OpenWait`."""
    known = peek(tx.connection, wanted.task_id, wanted.step)
    if known is not None:
        if known.kind != OutcomeKind.CANCELLED:
            return WaitEnd("", 0, known, is_new=False)
        forget(tx, wanted.task_id, wanted.step)
    row = tx.execute(_REGISTERED, (wanted.task_id, wanted.step)).fetchone()
    if wanted.kind is WaitKind.POLL:
        return _next_poll(tx, wanted)
    if wanted.kind is WaitKind.RATE:
        return _turn(tx, wanted)
    registered = None if row is None else _continued(tx, wanted, _Registered(*row))
    return _event_or_timeout(tx, wanted, run, registered, was_cancelled=known is not None)


def resolve(tx: Transaction, wanted: Wait, ending: WaitEnd) -> Stored:
    """Store the outcome of a wait that has ended as its step's checkpoint, and return it."""
    if ending.is_new:
        write(tx, wanted.task_id, wanted.step, ending.outcome, wanted.run_id)
        _forget(tx, wanted)
    if ending.message is not None:
        mailbox.mark_read(tx, wanted.task_id, ending.message, wanted.step, ending.deadline)
    return ending.outcome


def read_ahead(tx: Transaction, wanted: Wait) -> None:
    """Prefetch in one round trip the rows that `examine` reads for this wait. Call this after `lock_awaited`."""
    (kind, subject), step = wait_target(wanted.event), (wanted.task_id, wanted.step)
    tx.read_ahead(
        (ENDING, (wanted.task_id,)),
        (RUN_BY_ID, (wanted.run_id,)),
        (LEASE, (wanted.run_id, wanted.token)),
        (OUTCOME, step),
        (_REGISTERED, step),
        (TASK_END, (subject,)) if kind is WaitKind.TASK else (_EMITTED, (wanted.event,)),
    )


def happened(tx: Transaction, name: str, offered: Sequence[int] = ()) -> WaitEnd | None:
    """Return the time and outcome of the event `name`, or None if it has not happened.

    `offered` has the numbers of previously rejected messages that a receive may take.
    """
    kind, subject = wait_target(name)
    if kind is WaitKind.TASK:
        return _end_of_task(tx, subject)
    if kind is WaitKind.CHILDREN:
        parent, step = waiting_task(name), subject
        if has_live_children(tx.connection, parent, step):
            return None
        (ended_at,) = tx.execute(
            "SELECT max(terminal_at) FROM tasks INDEXED BY tasks_children WHERE parent_id = ? AND parent_step = ?",
            (parent, step),
        ).fetchone()
        return WaitEnd(ended_at or tx.now, 0, failed_children(tx.connection, parent, step))
    if kind is WaitKind.MESSAGE:
        if (unread := mailbox.next_message(tx.connection, waiting_task(name), subject, offered)) is None:
            return None
        outcome = Stored(unread.value, kind=OutcomeKind.MESSAGE, classes=unread.classes)
        return WaitEnd(unread.sent_at, unread.number, outcome, message=unread.number)
    row = tx.execute(_EMITTED, (name,)).fetchone()
    if row is None:
        return None
    its_kind = OutcomeKind.ANSWER if kind is WaitKind.ANSWER else None
    return WaitEnd(row[0], row[1], Stored(row[2] or "null", kind=its_kind, classes=row[3], is_unchecked=True))


def completed(connection: Connection, event: str) -> Stored | None:
    """Return the outcome of a wait for a task or a group, if that task or all of the group's tasks have completed."""
    kind, subject = wait_target(event)
    outcome = None
    if kind is WaitKind.TASK:
        with suppress(TaskNotFound):
            outcome = task_end(connection, subject)[0]
    elif kind is WaitKind.CHILDREN and not has_live_children(connection, waiting_task(event), subject):
        outcome = failed_children(connection, waiting_task(event), subject)
    return outcome if outcome and outcome.kind in (OutcomeKind.RESULT, OutcomeKind.GROUP_RESULT) else None


def register(tx: Transaction, wanted: Wait, event_name: str, deadline: str | None) -> None:
    """Insert a step's row in `waits`, unless it already has one."""
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at, question, asked_at, payload_form) "
        "VALUES (?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (task_id, step_name) DO NOTHING",
        (
            wanted.run_id,
            wanted.step,
            wanted.task_id,
            event_name,
            deadline,
            wanted.question,
            tx.now if _is_sleep(wanted) or wanted.question or wanted.kind is WaitKind.EVENT else None,
            wanted.payload_form,
        ),
    )


def note_awaited(tx: Transaction, task_id: str, run_id: str) -> None:
    """Mark a task as awaited, so that its end wakes the runs that wait for it."""
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING",
        (run_id, AWAITED, task_id, AWAITED),
    )


def _event_or_timeout(
    tx: Transaction, wanted: Wait, run: Run, registered: _Registered | None, *, was_cancelled: bool
) -> WaitEnd | OpenWait:
    """Return how a wait has ended, by its event or its timeout, or else record it and return an `OpenWait`.

    An event counts if it came before the wait began, or by its deadline. A sleep's event is never emitted.
    """
    name = wanted.event if registered is None else registered.event
    event = happened(tx, name, wanted.offered)
    if registered is not None and _clock_was_set(registered.deadline, tx.now if event is None else event.at):
        _forget(tx, wanted)
        registered = None
    if registered is None:
        deadline = _kept_sleep(tx, wanted, run, was_cancelled=was_cancelled) or _deadline(tx, wanted)
    else:
        deadline = registered.deadline
    if event is not None and (registered is None or deadline is None or event.at <= deadline):
        return event._replace(
            deadline=deadline, outcome=event.outcome._replace(is_unchecked=wanted.checks_payload)
        )
    if deadline is not None and (tx.now >= deadline or event is not None or _has_fired(wanted)):
        return WaitEnd(deadline, ALL_ROWS, _at_deadline(wanted))
    register(tx, wanted, name, deadline)
    if registered is not None:
        _follow_changes(tx, wanted, registered)
    elif wanted.question is not None:
        report_question(tx, wanted.task_id, run.name, wanted.step, wanted.question)
    return OpenWait(name, deadline)


def _continued(tx: Transaction, wanted: Wait, registered: _Registered) -> _Registered | None:
    """Return the step's stored wait if `wanted` continues it, or None if its question has changed.

    An unchanged question keeps its original event name. Any other wait raises `StepConflict` if its event
    differs.
    """
    if wanted.question is not None and registered.question is not None:
        if is_same_question(registered.question, wanted.question):
            return registered
        # The question or its details have changed since: an answer to the old question must not count.
        _forget(tx, wanted)
        return None
    if registered.event != wanted.event:
        raise StepConflict(
            f"step {wanted.step!r} of task {wanted.task_id} waits for event {registered.event!r}; it cannot "
            f"also wait for {wanted.event!r}. Give each wait a step name of its own."
        )
    return registered


def _follow_changes(tx: Transaction, wanted: Wait, registered: _Registered) -> None:
    if registered.payload_form != wanted.payload_form:  # A deploy has changed the payload's type.
        tx.execute(
            "UPDATE waits SET payload_form = ? WHERE task_id = ? AND step_name = ?",
            (wanted.payload_form, wanted.task_id, wanted.step),
        )
    if registered.is_gathered and not wanted.is_gathered:
        tx.execute(
            "UPDATE waits SET gathered = NULL WHERE task_id = ? AND step_name = ?",
            (wanted.task_id, wanted.step),
        )


def _is_sleep(wanted: Wait) -> bool:
    return wanted.kind is WaitKind.SLEEP and not wanted.is_timer


def _has_fired(wanted: Wait) -> bool:
    return wanted.is_timer and (wanted.timeout_seconds or 0) <= 0


def _at_deadline(wanted: Wait) -> Stored:
    if wanted.is_timer:
        return FIRED
    return Stored("null") if wanted.kind is WaitKind.SLEEP else TIMED_OUT


def _kept_sleep(tx: Transaction, wanted: Wait, run: Run, *, was_cancelled: bool) -> str | None:
    """Return the end time that this sleep had in an earlier attempt, or None if it has to start afresh."""
    if run.attempt <= 1 or not _is_sleep(wanted):
        return None
    kept = kept_times.take_sleep(tx, wanted.task_id, wanted.step)
    # If the function cancelled this sleep and now calls it again, it wants a new sleep.
    if kept is None or was_cancelled or _clock_was_set(kept, tx.now):
        return None
    # Store the wait even if it is over. Another branch's outcome may be delivered first, and the next check
    # must find this end time again.
    register(tx, wanted, wanted.event, kept)
    return kept


def _turn(tx: Transaction, wanted: Wait) -> WaitEnd | OpenWait:
    if turn := waiting_turn(tx.connection, tx.now, wanted.task_id, wanted.step, wanted.event):
        return OpenWait(wanted.event, turn.at)
    return WaitEnd(tx.now, ALL_ROWS, Stored("null"), is_new=False)


def _deadline(tx: Transaction, wanted: Wait) -> str | None:
    if wanted.until is not None:
        # Never use a past time, because ended waits are delivered in the order of their deadlines.
        return max(wanted.until, tx.now)
    return None if wanted.timeout_seconds is None else add_seconds(tx.now, wanted.timeout_seconds)


def _next_poll(tx: Transaction, wanted: Wait) -> WaitEnd | OpenWait:
    """Record a polling step's wait, and return whether it has timed out, may poll again, or must keep waiting.

    If the step may poll again, the result is a `WaitEnd` whose outcome is not stored.
    """
    assert wanted.timeout_seconds is not None, "a polling step needs an interval"
    gives_up_at = (
        None if wanted.gives_up_seconds is None else add_seconds(wanted.polled_at, wanted.gives_up_seconds)
    )
    next_at, gives_up_at = tx.execute(
        """
        INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at, asked_at, gives_up_at)
            VALUES (?, ?, ?, ?, ?, ?, ?)
        ON CONFLICT (task_id, step_name) DO UPDATE SET
            timeout_at = CASE WHEN excluded.asked_at > waits.asked_at THEN excluded.timeout_at
                ELSE waits.timeout_at END,
            asked_at = max(waits.asked_at, excluded.asked_at)
        RETURNING min(timeout_at, COALESCE(gives_up_at, timeout_at)), gives_up_at
        """,
        (wanted.run_id, wanted.step, wanted.task_id, POLL_EVENT, add_seconds(wanted.polled_at, wanted.timeout_seconds),
         wanted.polled_at, gives_up_at),
    ).fetchone()  # fmt: skip
    if gives_up_at is not None and wanted.polled_at >= gives_up_at:
        return WaitEnd(gives_up_at, ALL_ROWS, TIMED_OUT)
    if tx.now >= next_at:
        return WaitEnd(next_at, ALL_ROWS, Stored("null"), is_new=False)
    return OpenWait(POLL_EVENT, next_at)


def _forget(tx: Transaction, wanted: Wait) -> None:
    tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (wanted.task_id, wanted.step))


def _end_of_task(tx: Transaction, task_id: str) -> WaitEnd | None:
    """Return how and when a task ended. If it is still live, mark it as awaited and return None."""
    try:
        end, ended_at, run_id = task_end(tx.connection, task_id)
    except TaskNotFound:
        return WaitEnd(tx.now, 0, REMOVED)
    if end is not None and ended_at is not None:
        return WaitEnd(ended_at, 0, end)
    note_awaited(tx, task_id, run_id)
    return None


def _clock_was_set(deadline: str | None, moment: str) -> bool:
    """Whether `moment` is so long after the deadline that the clock was probably set."""
    return deadline is not None and deadline < moment and add_seconds(deadline, _YEAR_SECONDS) < moment
