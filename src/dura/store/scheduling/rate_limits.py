"""Enforces rate limits: at most `count` calls with one key begin within any `per` seconds.

Two things are stored. A **slot** records a call that has begun. Only slots decide whether the next call may
begin, so the limit holds however late a task wakes up. A **turn** is a row in `waits` with the reserved time
at which a waiting call will probably get a slot. Turns are evenly spaced, a little wider than the limit
demands, so a waiting task usually has to be woken only once.

The turns of a key form a queue, called a **line**, ordered by priority and then by arrival. A call that finds
no free slot at its turn, as after downtime, keeps its position. Only the times at the front of the line are
exact. Each call corrects just those (`_plan`), so its work does not depend on the length of the line. Giving
up a turn only deletes its row; pools notice the unused time, the **gap**, and move later turns forward
(`close_gap`).

Each slot has a position, which is the sum of the costs of the slots before it. So the slots that must have
expired before a new call can be found without adding up costs.
"""

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from dura.base.clock import FOREVER, add_seconds, seconds_between
from dura.base.reserved_names import ANY_EVENT, RATE_EVENT, RATE_STEP, WaitKind, WaitTarget
from dura.base.states import SleepCause
from dura.db.connection import Connection
from dura.db.transaction import Transaction
from dura.store.claims.fencing import RUN_BY_ID, record_not_called, require_held
from dura.store.claims.settle import put_to_sleep
from dura.store.queries.engine_queries import refuse_ending
from dura.store.steps.checkpoints import Holder

_MARGIN_PART: Final = 0.025
_MAX_MARGIN_SECONDS: Final = 0.5
"""Cap on the safety margin in seconds, which is otherwise `_MARGIN_PART` of the rate's period.

A slot is held longer by the margin, because a call begins a moment after its commit. Turns are spaced by
twice the margin, because tasks wake up late.
"""

_CLOCK_SECONDS: Final = 5.0
"""If a slot expires this many seconds later than a new one would, the clock was set back or the period shortened."""

_FRONT: Final = 32
"""Number of waiting calls at the front of a rate's queue whose reserved times are kept exact."""

_MIN_SLACK_SECONDS: Final = 0.05
_MAX_SLACK_SECONDS: Final = 1.0
"""Upper bound, in seconds, for `Demand.slack`, the smallest change for which a reserved time is moved."""

_MIN_GRACE_SECONDS: Final = 0.25
_MAX_GRACE_SECONDS: Final = 5.0
"""Upper bound, in seconds, for `Demand.grace`, the time for which capacity is held for a call that is due.

The capacity cannot be held forever, because the call's run may be in a paused queue.
"""

_STORED_TURN: Final = "w.run_id, w.task_id, w.step_name, w.timeout_at, w.rate"

_FIRST_IN_LINE: Final = f"""
    SELECT {_STORED_TURN} FROM waits w INDEXED BY waits_line WHERE w.event_name = ? AND w.priority IS NOT NULL
    ORDER BY w.priority DESC, w.rowid LIMIT +?
"""  # noqa: S608 - a constant

_LAST_AHEAD: Final = """
    SELECT timeout_at FROM waits w INDEXED BY waits_line WHERE w.event_name = ? AND w.priority >= ?
    ORDER BY w.priority, w.rowid DESC LIMIT 1
"""

_TURNS_BETWEEN: Final = f"""
    SELECT {_STORED_TURN} FROM waits w INDEXED BY waits_turns
    WHERE w.event_name = ? AND w.rate IS NOT NULL AND w.timeout_at > ? AND w.timeout_at <= ?
        ORDER BY w.timeout_at LIMIT +?
"""  # noqa: S608 - a constant

_LATEST_TURN: Final = """
    SELECT timeout_at FROM waits w INDEXED BY waits_turns WHERE w.event_name = ? AND w.rate IS NOT NULL
        ORDER BY w.timeout_at DESC LIMIT 1
"""

_WAITED: Final = """
    SELECT event_name FROM waits WHERE task_id = (SELECT task_id FROM runs WHERE run_id = ?) AND step_name = ?
"""

_END_OF_TASK: Final = (
    "SELECT deadline_at, ending FROM tasks WHERE task_id = (SELECT task_id FROM runs WHERE run_id = ?)"
)

_LAST_SLOT: Final = (
    "SELECT position + cost, free_at FROM dura_rate_slots WHERE rate_key = ? ORDER BY position DESC LIMIT 1"
)

_OLDEST_SLOT: Final = "SELECT free_at FROM dura_rate_slots WHERE rate_key = ? ORDER BY position LIMIT 1"

_FREE_AT: Final = "SELECT max(free_at) FROM dura_rate_slots WHERE rate_key = ? AND position < ?"

_NEXT_LINE: Final = (
    "SELECT min(event_name) FROM waits INDEXED BY waits_line WHERE priority IS NOT NULL AND event_name >"
)

_HEADS: Final = f"""
    WITH RECURSIVE line (name, number) AS (
        SELECT ({_NEXT_LINE} :after), 1
        UNION ALL SELECT ({_NEXT_LINE} line.name), number + 1 FROM line WHERE name IS NOT NULL AND number < :most
    )
    SELECT w.event_name, w.subject, (SELECT task_name FROM tasks WHERE task_id = w.task_id), {_STORED_TURN}
    FROM line CROSS JOIN waits w WHERE w.rowid = (
        SELECT f.rowid FROM waits f INDEXED BY waits_line WHERE f.event_name = line.name AND f.priority IS NOT NULL
        ORDER BY f.priority DESC, f.rowid LIMIT 1)
"""  # noqa: S608 - constants

_PUT_OFF_RUN: Final = """
    UPDATE runs SET available_at = max(available_at, min(
        min(:at, COALESCE((SELECT min(timeout_at) FROM waits WHERE task_id = :task), :at)),
        min(COALESCE((SELECT min(due_at) FROM dura_calls WHERE task_id = :task AND due_at >= :before), :at),
            COALESCE((SELECT deadline_at FROM tasks WHERE task_id = :task AND ending IS NULL), :at))))
    WHERE run_id = :run AND +state = 'sleeping' AND wake_event IN (:event, :any) AND +available_at = :before
"""
"""Postpones a sleeping run to its new reserved time, but not past its other waits, retries or deadline."""


class Demand(NamedTuple):
    """A rate limit (`count` per `per` seconds for `key`), and the `cost` that one call counts against it."""

    key: str
    count: int  # type: ignore[assignment]  # named as in `Rate`
    per: float
    cost: int

    @property
    def event(self) -> str:
        """The event name under which calls wait for this rate limit."""
        return f"{RATE_EVENT}{self.key}"

    @property
    def target(self) -> WaitTarget:
        """What a call waits for until its turn."""
        return WaitTarget(self.event, WaitKind.RATE, self.key)

    @property
    def margin(self) -> float:
        """Seconds by which a call may begin after its granted time without breaking the limit."""
        return min(self.per * _MARGIN_PART, _MAX_MARGIN_SECONDS)

    def spacing(self, cost: int) -> float:
        """Return the seconds between the reserved time of a call with this cost and that of the call before it."""
        return (self.per + 2 * self.margin) / max(self.count // cost, 1)

    @property
    def slack(self) -> float:
        """Seconds by which a reserved time may differ from its ideal time before it is moved."""
        return min(max(self.spacing(1) / 4, _MIN_SLACK_SECONDS), _MAX_SLACK_SECONDS)

    @property
    def grace(self) -> float:
        """Seconds for which capacity stays reserved for a waiting call after its time has come."""
        return min(max(self.spacing(1), _MIN_GRACE_SECONDS), _MAX_GRACE_SECONDS)


class Turn(NamedTuple):
    """A rate limit's answer to a call: when it may begin, or when it should ask again."""

    at: str
    seconds: float
    """Seconds from the transaction's time until `at`."""
    position: int | None = None
    """The position of the slot that the call was granted, or None if it must wait until `at` and ask again."""


class StoredTurn(NamedTuple):
    """A call's reserved time under a rate limit, as it is stored in its row of `waits`."""

    run_id: str
    task_id: str
    step: str
    at: str
    rate: str
    """JSON with the rate's `count` and `per`, and the call's `cost`."""

    def demand(self, key: str = "") -> Demand | None:
        """Return what the call has asked of the rate `key`, or None if the JSON is damaged."""
        try:
            stored = json.loads(self.rate)
            found = Demand(key, int(stored["count"]), float(stored["per"]), max(int(stored["cost"]), 1))
        except ArithmeticError, LookupError, TypeError, ValueError:
            return None
        return found if 0 < found.count < 2**62 and 0 < found.per < 1e9 else None

    @property
    def cost(self) -> int:
        """The call's cost. It is 1 if the JSON is damaged, so that other calls can continue."""
        found = self.demand()
        return 1 if found is None else found.cost


class Head(NamedTuple):
    """The first waiting call in the queue of one rate limit key."""

    event: str
    key: str
    task_name: str
    turn: StoredTurn


class TurnChanges(NamedTuple):
    """The changes to make to the reserved times at the front of a rate limit's queue."""

    called: list[StoredTurn]
    """The waiting calls whose reserved time has come, and that therefore leave the queue."""
    moves: dict[StoredTurn, str]
    """The new reserved time for each waiting call that has to move."""
    has_gap: bool = False
    """Whether the first waiting call is scheduled later than the rate requires."""
    is_settled: bool = False
    """Whether planning again gives the same result for as long as the first waiting call is unchanged."""


def waiting_turn(connection: Connection, now: str, task_id: str, step: str, event: str) -> Turn | None:
    """Return a step's reserved time under a rate limit, or None if it has none in the future."""
    row = connection.execute(
        "SELECT timeout_at FROM waits WHERE task_id = ? AND step_name = ? AND +event_name = ? AND timeout_at > ?",
        (task_id, step, event, now),
    ).fetchone()
    return None if row is None else Turn(row[0], seconds_between(now, row[0]))


def take_slot(tx: Transaction, holder: Holder, step: str, demand: Demand, patience: float) -> Turn:
    """Grant a call a slot of its rate limit if it can begin within `patience` seconds.

    Otherwise, reserve a later time for it in the rate's queue. The result then has no `position`.
    """
    tx.lock_name(demand.event)
    tx.lock_runs([holder.run_id])
    tx.read_ahead(
        (RUN_BY_ID, (holder.run_id,)), (_WAITED, (holder.run_id, step)), (_LAST_SLOT, (demand.key,))
    )
    run = require_held(tx, holder.run_id, holder.token)
    waited = tx.execute(_WAITED, (holder.run_id, step)).fetchone()
    if waited and (turn := waiting_turn(tx.connection, tx.now, run.task_id, step, demand.event)):
        return turn
    position, at = _next_slot(tx, demand, run.priority)
    (ahead,) = tx.execute(_LAST_AHEAD, (demand.event, run.priority)).fetchone() or ("",)
    seconds = seconds_between(tx.now, at)
    begins = seconds <= patience and (
        waited is not None or ahead <= tx.now or _may_pass(tx, demand, run.priority)
    )
    if waited is not None and (begins or waited[0] != demand.event):
        tx.execute("DELETE FROM waits WHERE task_id = ? AND step_name = ?", (run.task_id, step))
    if begins:
        front = _front(tx.connection, demand)
        tx.execute(
            "INSERT INTO dura_rate_slots (rate_key, position, cost, free_at) VALUES (?, ?, ?, ?)",
            (demand.key, position, demand.cost, _end_of_slot(at, demand)),
        )
        if front:
            tx.read_ahead(*_reads_of_plan(tx.now, demand))
            _apply(tx, demand, _plan(tx.connection, tx.now, demand, front))
        return Turn(at, seconds, position)
    if ahead:
        at = max(at, add_seconds(ahead, demand.spacing(demand.cost)))
    tx.execute(
        "INSERT INTO waits (run_id, step_name, task_id, event_name, kind, subject, timeout_at, rate, priority, "
        "asked_at) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) "
        "ON CONFLICT (task_id, step_name) DO UPDATE SET timeout_at = excluded.timeout_at, rate = "
        "excluded.rate, priority = excluded.priority",
        (
            holder.run_id,
            step,
            run.task_id,
            *demand.target,
            at,
            _stored(demand, demand.cost),
            run.priority,
            tx.now,
        ),
    )
    tx.read_ahead((_FIRST_IN_LINE, (demand.event, _FRONT)), *_reads_of_plan(tx.now, demand))
    at = _apply(tx, demand, _plan(tx.connection, tx.now, demand)).get((run.task_id, step), at)
    return Turn(at, seconds_between(tx.now, at))


def start_or_park(tx: Transaction, holder: Holder, demand: Demand, patience: float) -> Turn:
    """Take a slot for the start of a task's function, as `take_slot` does. If no slot is free, park the run.

    If the function has never been called, the parked task counts as not yet started.
    """
    turn = take_slot(tx, holder, RATE_STEP, demand, patience)
    if turn.position is None:
        tx.read_ahead((RUN_BY_ID, (holder.run_id,)), (_END_OF_TASK, (holder.run_id,)))
        run = require_held(tx, holder.run_id, holder.token)
        deadline, ending = tx.execute(_END_OF_TASK, (holder.run_id,)).fetchone()
        if ending is not None:
            refuse_ending(tx.connection, run.task_id)
        put_to_sleep(tx, run, SleepCause.SLEEP, min(turn.at, deadline or FOREVER), wake_event=demand.event)
        if record_not_called(tx, run.task_id, holder.token):
            tx.execute("UPDATE runs SET started_at = NULL WHERE run_id = ?", (run.run_id,))
            tx.execute("UPDATE tasks SET first_started_at = NULL WHERE task_id = ?", (run.task_id,))
    return turn


def delay_slot(tx: Transaction, demand: Demand, position: int, seconds: float) -> None:
    """Hold a slot longer, because its call will begin late, about `seconds` from now."""
    tx.lock_name(demand.event)
    tx.execute(
        "UPDATE dura_rate_slots SET free_at = max(free_at, ?) WHERE rate_key = ? AND position = ?",
        (_end_of_slot(add_seconds(tx.now, seconds), demand), demand.key, position),
    )


def end_turns(tx: Transaction, task_id: str) -> None:
    """Make all of a task's waits for rate limits due, so that its calls ask for a slot now."""
    tx.execute(
        "UPDATE waits SET timeout_at = min(timeout_at, ?) WHERE task_id = ? AND rate IS NOT NULL",
        (tx.now, task_id),
    )


def heads(connection: Connection, after: str, most: int) -> list[Head]:
    """Return the first waiting call of up to `most` rate limits whose event names sort after `after`, in order."""
    rows = connection.execute(_HEADS, {"after": after, "most": most}).fetchall()
    return sorted(Head(event, key, name, StoredTurn(*turn)) for event, key, name, *turn in rows)


def plan_gap_closing(connection: Connection, now: str, demand: Demand) -> TurnChanges:
    """Return the changes that `close_gap` would make, without writing.

    No reserved time is moved later, because the rate in `demand` may be out of date.
    """
    plan = _plan(connection, now, demand)
    missed = add_seconds(now, -demand.grace)
    return plan._replace(
        called=[turn for turn in plan.called if turn.at <= missed],
        moves={turn: at for turn, at in plan.moves.items() if plan.has_gap and at < turn.at},
    )


def close_gap(tx: Transaction, demand: Demand) -> bool:
    """Move reserved times earlier if the rate would be unused until the first of them. Return whether any moved."""
    tx.lock_name(demand.event)
    return bool(_apply(tx, demand, plan_gap_closing(tx.connection, tx.now, demand)))


def ask_again(tx: Transaction, first: Sequence[Head]) -> None:
    """Make these waiting calls due now, so that they store the rate that the current code declares.

    The calls keep their positions in their queues.
    """
    locked = tx.lock_free_runs([head.turn.run_id for head in first])
    for event, _, _, turn in first:
        if turn.run_id not in locked:
            _move(tx, event, turn, min(tx.now, turn.at), turn.rate)


def _may_pass(tx: Transaction, demand: Demand, priority: int) -> bool:
    """Return whether a new call may skip the queue, and use the slot of a waiting call that just missed its time.

    The waiting call's run may be stuck behind many new runs. A call never passes one of a higher priority.
    """
    overdue = add_seconds(tx.now, -demand.margin)
    if not _turns_between(tx.connection, demand, add_seconds(overdue, -demand.per), overdue, most=1):
        return False
    higher = tx.execute(
        "SELECT priority FROM waits INDEXED BY waits_line WHERE event_name = ? AND priority > ? ORDER BY "
        "priority DESC LIMIT 1",
        (demand.event, priority),
    )
    return higher.fetchone() is None


def _front(connection: Connection, demand: Demand) -> list[StoredTurn]:
    return [StoredTurn(*row) for row in connection.execute(_FIRST_IN_LINE, (demand.event, _FRONT))]


def _reads_of_plan(now: str, demand: Demand) -> list[tuple[str, tuple[object, ...]]]:
    """Return the statements and parameters that `_plan` runs first, so that they can be read ahead."""
    expected = demand.event, add_seconds(now, -demand.grace), now, _FRONT
    return [(_TURNS_BETWEEN, expected), (_LAST_SLOT, (demand.key,))]


def _plan(
    connection: Connection, now: str, demand: Demand, front: list[StoredTurn] | None = None
) -> TurnChanges:
    """Work out the best reserved times for the calls at the front of a rate limit's queue.

    The times are evenly spaced. If the rate has been unused, as many calls as it allows become due at once.
    """
    front = _front(connection, demand) if front is None else front
    called, turns = [each for each in front if each.at <= now], [each for each in front if each.at > now]
    if not turns:
        return TurnChanges(called, {})
    expected = _turns_between(connection, demand, add_seconds(now, -demand.grace), now, _FRONT)
    if len(expected) == _FRONT:
        return TurnChanges(called, {})  # Many calls are already due, and each of them will plan again.
    position, began = _last_slot(connection, demand)
    began = max([min(began, now), *(each.at for each in expected)])
    taken = sum(each.cost for each in expected)
    costs = [min(each.cost, demand.count) for each in turns]

    def room_at(cost: int) -> str:
        if cost > demand.count:
            return _end_of_slot(now, demand)
        free_at = _free_at(connection, demand.key, position + cost - demand.count)
        return max(now, min(free_at or now, add_seconds(_end_of_slot(now, demand), demand.slack)))

    start = room_at(taken + costs[0])
    paced = add_seconds(began, demand.spacing(demand.count) * costs[0] / demand.count) if began else now
    has_gap = turns[0].at > add_seconds(max(start, paced), demand.slack)
    moves, early = {}, 0
    while has_gap and start == now:
        moves[turns[early]] = now
        taken, early = taken + costs[early], early + 1
        if early in (len(turns), _FRONT - len(expected)):
            # Later planning closes the rest of the gap for the calls behind these.
            return TurnChanges(called, moves, has_gap)
        start = room_at(taken + costs[early])
    (first, first_cost), *others = list(zip(turns, costs, strict=True))[early:]
    if add_seconds(start, demand.slack) >= _end_of_slot(now, demand):
        # The first call has to wait a whole period anyway, so cheaper calls that begin now do not delay it.
        for turn, cost in others:
            if cost < first_cost and room_at(taken + cost) == now:
                moves[turn], taken = now, taken + cost
    at = start if has_gap else max(start, first.at)
    times = _spaced(demand, first, at, [turn for turn, _ in others if turn not in moves])
    moves |= {turn: at for turn, at in times.items() if at != turn.at}
    if len(front) == _FRONT:
        ordered = list(times.values())
        moves |= _overtaken(connection, now, demand, front, ordered[len(ordered) // 2], ordered[-1])
    return TurnChanges(called, moves, has_gap, is_settled=not (expected or called))


def _spaced(
    demand: Demand, first: StoredTurn, at: str, others: Sequence[StoredTurn]
) -> dict[StoredTurn, str]:
    """Return evenly spaced times for waiting calls, starting with `at` for `first`.

    A call whose current time is within `demand.slack` of its ideal time keeps that time.
    """
    times, best = {first: at}, at
    for turn in others:
        best = add_seconds(best, demand.spacing(turn.cost))
        is_close = turn.at > at and abs(seconds_between(turn.at, best)) <= demand.slack
        at = times[turn] = turn.at if is_close else max(best, at)
    return times


def _overtaken(
    connection: Connection, now: str, demand: Demand, front: Sequence[StoredTurn], until: str, end: str
) -> dict[StoredTurn, str]:
    """Return later times for calls that are due by `until`, although others have pushed them out of the `front`.

    The new times come after `end`, the last time in the front. The calls get exact times when they reach the
    front again.
    """
    found = [each for each in _turns_between(connection, demand, now, until, 2 * _FRONT) if each not in front]
    moves = {}
    if found:
        at = max(end, connection.execute(_LATEST_TURN, (demand.event,)).fetchone()[0])
        for turn in found:
            at = moves[turn] = add_seconds(at, demand.spacing(turn.cost))
    return moves


def _turns_between(
    connection: Connection, demand: Demand, after: str, until: str, most: int
) -> list[StoredTurn]:
    return [
        StoredTurn(*row) for row in connection.execute(_TURNS_BETWEEN, (demand.event, after, until, most))
    ]


def _apply(tx: Transaction, demand: Demand, plan: TurnChanges) -> dict[tuple[str, str], str]:
    """Write the changes in `plan`, and return the new reserved times by task id and step name."""
    if not (plan.called or plan.moves):
        return {}
    # Skip runs that are locked, because waiting for another task's lock would delay all calls with this key.
    locked, moved = tx.lock_free_runs([turn.run_id for turn in (*plan.called, *plan.moves)]), {}
    tx.executemany(
        "UPDATE waits SET priority = NULL WHERE task_id = ? AND step_name = ?",
        [(turn.task_id, turn.step) for turn in plan.called if turn.run_id not in locked],
    )
    for turn, at in plan.moves.items():
        if turn.run_id not in locked:
            _move(tx, demand.event, turn, at, _stored(demand, turn.cost))
            moved[turn.task_id, turn.step] = at
    return moved


def _move(tx: Transaction, event: str, turn: StoredTurn, at: str, rate: str) -> None:
    """Change a call's reserved time and its sleeping run's due time, unless the wait changed since it was read."""
    if not tx.changes(
        "UPDATE waits SET timeout_at = ?, rate = ? WHERE task_id = ? AND step_name = ? AND +event_name = ? "
        "AND +timeout_at = ?",
        (at, rate, turn.task_id, turn.step, event, turn.at),
    ):
        return
    if at > turn.at:
        ids = {"run": turn.run_id, "task": turn.task_id, "event": event, "any": ANY_EVENT}
        tx.execute(_PUT_OFF_RUN, {**ids, "at": at, "before": turn.at})
        return
    tx.execute(
        "UPDATE runs SET available_at = min(available_at, ?) WHERE run_id = ? AND +state = 'sleeping' AND "
        "wake_event IN (?, ?)",
        (at, turn.run_id, event, ANY_EVENT),
    )
    tx.workers_to_wake = max(tx.workers_to_wake, 1) + (at <= tx.now)


def _stored(demand: Demand, cost: int) -> str:
    return json.dumps({"count": demand.count, "per": demand.per, "cost": cost})


def _next_slot(tx: Transaction, demand: Demand, priority: int) -> tuple[int, str]:
    """Return the position of a rate's next slot, and the earliest time at which its call can begin."""
    position, _ = _last_slot(tx.connection, demand)
    in_the_way = demand.key, position + demand.cost - demand.count
    tx.execute(
        "DELETE FROM dura_rate_slots WHERE rate_key = ? AND position < ? AND +free_at <= ?",
        (*in_the_way, tx.now),
    )
    tx.read_ahead(
        (_FREE_AT, in_the_way),
        (_OLDEST_SLOT, (demand.key,)),
        (_LAST_AHEAD, (demand.event, priority)),
        (_FIRST_IN_LINE, (demand.event, _FRONT)),
    )
    free_at = _free_at(tx.connection, *in_the_way)
    latest = _end_of_slot(tx.now, demand)
    # Check the oldest slot for a clock change too. Even if it does not block this call, it may block the
    # waiting calls.
    oldest = tx.execute(_OLDEST_SLOT, (demand.key,)).fetchone()
    if oldest is not None and max(oldest[0], free_at or "") > add_seconds(latest, _CLOCK_SECONDS):
        free_at = free_at and min(free_at, latest)
        tx.execute(
            "UPDATE dura_rate_slots SET free_at = min(free_at, ?) WHERE rate_key = ?", (latest, demand.key)
        )
    return position, free_at or tx.now


def _last_slot(connection: Connection, demand: Demand) -> tuple[int, str]:
    """Return the position after a rate's last slot and when that slot's call began, or `(0, "")` without slots."""
    last = connection.execute(_LAST_SLOT, (demand.key,)).fetchone()
    return (0, "") if last is None else (last[0], add_seconds(last[1], -demand.per - demand.margin))


def _free_at(connection: Connection, key: str, position: int) -> str | None:
    """Return when all slots before `position` will have expired, or None if there are no such slots."""
    found: str | None = connection.execute(_FREE_AT, (key, position)).fetchone()[0]
    return found


def _end_of_slot(at: str, demand: Demand) -> str:
    return add_seconds(at, demand.per + demand.margin)
