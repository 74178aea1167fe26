"""Rate limits: at most `count` calls with one key begin within any `per` seconds.

Two things are stored. A **slot** is a call that has begun, and only slots decide whether the next one may. So the limit holds however
late a task wakes up. A **turn** is a wait with the time at which a call will probably find a slot. Turns are evenly spaced, a little
wider than the limit demands, so a task that waits needs only one more run. A call that finds no slot at its turn, as after downtime,
gets a new turn after all others. Each call moves the next turns forward if they are later than they need be, as after cancellations or a
deploy with a higher rate, and those calls move the next ones.

Each slot has a position, which is the sum of the costs before it. So the slots that must be free are found without adding any up.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from dura.clock import FOREVER, add_seconds, seconds_between
from dura.reserved import ANY_EVENT, RATE_EVENT, RATE_STEP
from dura.states import SleepCause
from dura.store.core.connection import Connection
from dura.store.core.statement import with_fragments
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.lookup import refuse_ending
from dura.store.lifecycle.transitions import put_to_sleep, require_held
from dura.store.operations.checkpoints import Holder

_MARGIN_PART: Final = 0.025
_LONGEST_MARGIN: Final = 0.5
"""A slot is taken for this part of the period longer, or these seconds, since a call begins a moment after its commit. Turns are wider by
twice as much, since tasks wake up late."""

_CLOCK_SECONDS: Final = 5.0
"""A slot that is taken for so much longer than a new one shows that the clock was set back, or the period shortened."""

_MOVED_TURNS: Final = 32
"""How many turns one call moves forward."""

_LAST_TURN: Final = with_fragments("""
    SELECT timeout_at FROM waits w INDEXED BY waits_event_name WHERE @of_event ORDER BY w.event_name DESC, w.rowid DESC LIMIT 1
""")

_FIRST_TURNS: Final = with_fragments("""
    SELECT run_id, task_id, step_name, timeout_at, rate
    FROM waits w INDEXED BY waits_event_name WHERE @of_event ORDER BY @wait_order LIMIT ?
""")


class Demand(NamedTuple):
    """What a call needs of a rate limit."""

    key: str
    count: int  # type: ignore[assignment]  # named as in `Rate`
    per: float
    cost: int

    @property
    def event(self) -> str:
        """What its turn waits for."""
        return f"{RATE_EVENT}{self.key}"

    @property
    def margin(self) -> float:
        """Seconds by which the call may begin after the time of its slot."""
        return min(self.per * _MARGIN_PART, _LONGEST_MARGIN)

    def spacing(self, cost: int) -> float:
        """Seconds between the turn of a call with this cost and the one before it."""
        return (self.per + 2 * self.margin) / max(self.count // cost, 1)


class Turn(NamedTuple):
    """When a call may begin."""

    at: str
    seconds: float
    """From the time of the transaction."""
    position: int | None = None
    """Of its slot. None: it has to wait until then, and ask again."""


def waiting_turn(connection: Connection, now: str, task_id: str, step: str, event: str) -> Turn | None:
    """The turn that a step has, if that is still to come."""
    row = connection.execute(
        "SELECT timeout_at FROM waits WHERE task_id = ? AND step_name = ? AND +event_name = ? AND timeout_at > ?",
        (task_id, step, event, now),
    ).fetchone()
    return None if row is None else Turn(row[0], seconds_between(now, row[0]))


def take_slot(tx: Transaction, holder: Holder, step: str, demand: Demand, patience: float) -> Turn:
    """Give a call a slot that begins within `patience` seconds, or else a turn."""
    tx.lock_name(demand.event)
    task_id = require_held(tx, holder.run_id, holder.token).task_id
    if (turn := waiting_turn(tx.connection, tx.now, task_id, step, demand.event)) is not None:
        return turn
    has_waited = tx.changes("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (task_id, step))
    position, at = _next_slot(tx, demand)
    (last,) = tx.execute(_LAST_TURN, (demand.event,)).fetchone() or ("",)
    seconds = seconds_between(tx.now, at)
    if seconds <= patience and (has_waited or last <= tx.now or _are_turns_missed(tx, demand)):
        tx.execute(
            "INSERT INTO dura_rate_slots (rate_key, position, cost, free_at) VALUES (?, ?, ?, ?)",
            (demand.key, position, demand.cost, _end_of_slot(at, demand)),
        )
        if last > tx.now:
            _close_gap(tx, demand)
        return Turn(at, seconds, position)
    if last:
        at = max(at, add_seconds(last, demand.spacing(demand.cost)))
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at, rate) VALUES (?, ?, ?, ?, ?, ?)",
        (holder.run_id, step, task_id, demand.event, at, _stored(demand, demand.cost)),
    )
    if last > tx.now:
        at = _close_gap(tx, demand).get((task_id, step), at)
    return Turn(at, seconds_between(tx.now, at))


def start_or_park(
    tx: Transaction, holder: Holder, demand: Demand, patience: float, *, has_begun: bool
) -> Turn:
    """`take_slot` for the start of a task's function. Without a slot, the run is parked, and a first one counts as not begun.

    `has_begun`: whether the task's history shows that the function was called before.
    """
    turn = take_slot(tx, holder, RATE_STEP, demand, patience)
    if turn.position is None:
        run = require_held(tx, holder.run_id, holder.token)
        refuse_ending(tx.connection, run.task_id)
        deadline, is_first = tx.execute(
            "SELECT t.deadline_at, r.reclaims = 0 AND r.started_at = t.first_started_at "
            "FROM runs r JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?",
            (run.run_id,),
        ).fetchone()
        put_to_sleep(tx, run, SleepCause.SLEEP, min(turn.at, deadline or FOREVER), wake_event=demand.event)
        if is_first and not has_begun:
            tx.execute("UPDATE runs SET started_at = NULL WHERE run_id = ?", (run.run_id,))
            tx.execute("UPDATE tasks SET first_started_at = NULL WHERE task_id = ?", (run.task_id,))
    return turn


def delay_slot(tx: Transaction, demand: Demand, position: int, seconds: float) -> None:
    """Note that a call begins later than its slot, in about so many seconds from now."""
    tx.lock_name(demand.event)
    tx.execute(
        "UPDATE dura_rate_slots SET free_at = max(free_at, ?) WHERE rate_key = ? AND position = ?",
        (_end_of_slot(add_seconds(tx.now, seconds), demand), demand.key, position),
    )


def end_turns(tx: Transaction, task_id: str) -> None:
    """Let the calls of a task that wait for their turns ask for a slot now."""
    tx.execute(
        "UPDATE waits SET timeout_at = min(timeout_at, ?) WHERE task_id = ? AND rate IS NOT NULL",
        (tx.now, task_id),
    )


def _are_turns_missed(tx: Transaction, demand: Demand) -> bool:
    """Whether the first turn is overdue, so that its slot would stay unused. Its run may be in the queue behind many new ones."""
    first = tx.execute(_FIRST_TURNS, (demand.event, 1)).fetchone()
    return first is not None and add_seconds(first[3], demand.margin) < tx.now


def _close_gap(tx: Transaction, demand: Demand) -> dict[tuple[str, str], str]:
    """Move the next turns forward, if the first of them is later than it need be. Returns their new times, by task and step."""
    turns = [
        row for row in tx.execute(_FIRST_TURNS, (demand.event, _MOVED_TURNS)).fetchall() if row[3] > tx.now
    ]
    if not turns:
        return {}
    first, cost = turns[0][3], _cost_in(turns[0][4])
    at, slack = add_seconds(tx.now, demand.spacing(cost)), demand.spacing(cost) / 4
    if first <= add_seconds(at, slack):
        return {}
    at = max(at, _next_slot(tx, demand._replace(cost=min(cost, demand.count)))[1])
    if first <= add_seconds(at, slack):
        return {}
    # Waiting for another task's lock would hold up all calls with this key.
    locked, moved = tx.lock_free_runs([row[0] for row in turns]), {}
    for index, (run_id, task_id, step, before, rate) in enumerate(turns):
        cost = _cost_in(rate)
        at = add_seconds(at, demand.spacing(cost)) if index else at
        if at < before and run_id not in locked:
            moved[task_id, step] = at
            tx.execute(
                "UPDATE waits SET timeout_at = min(timeout_at, ?), rate = ? WHERE task_id = ? AND step_name = ? AND +event_name = ?",
                (at, _stored(demand, cost), task_id, step, demand.event),
            )
            tx.execute(
                "UPDATE runs SET available_at = min(available_at, ?) WHERE run_id = ? AND +state = 'sleeping' AND wake_event IN (?, ?)",
                (at, run_id, demand.event, ANY_EVENT),
            )
    tx.workers_to_wake += bool(moved)
    return moved


def _stored(demand: Demand, cost: int) -> str:
    return json.dumps({"count": demand.count, "per": demand.per, "cost": cost})


def _cost_in(rate: str) -> int:
    """The cost in a turn's JSON. A damaged one must not stop the other calls."""
    try:
        return max(int(json.loads(rate)["cost"]), 1)
    except (ArithmeticError, LookupError, TypeError, ValueError):
        return 1


def _next_slot(tx: Transaction, demand: Demand) -> tuple[int, str]:
    """The position of the next slot, and the earliest time at which it can begin."""
    last = tx.execute(
        "SELECT position + cost FROM dura_rate_slots WHERE rate_key = ? ORDER BY position DESC LIMIT 1",
        (demand.key,),
    ).fetchone()
    position = 0 if last is None else last[0]
    in_the_way = demand.key, position + demand.cost - demand.count
    tx.execute(
        "DELETE FROM dura_rate_slots WHERE rate_key = ? AND position < ? AND +free_at <= ?",
        (*in_the_way, tx.now),
    )
    (free_at,) = tx.execute(
        "SELECT max(free_at) FROM dura_rate_slots WHERE rate_key = ? AND position < ?", in_the_way
    ).fetchone()
    if free_at is not None and free_at > add_seconds(latest := _end_of_slot(tx.now, demand), _CLOCK_SECONDS):
        free_at = latest
        tx.execute(
            "UPDATE dura_rate_slots SET free_at = min(free_at, ?) WHERE rate_key = ?", (latest, demand.key)
        )
    return position, free_at or tx.now


def _end_of_slot(at: str, demand: Demand) -> str:
    return add_seconds(at, demand.per + demand.margin)
