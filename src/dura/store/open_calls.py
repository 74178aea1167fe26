"""Reads a task's open calls, which are the calls that it has begun but that have no stored outcome.

The evidence comes from several tables and columns, the "sources", which `records/open_calls.py` explains. A
damaged JSON column only hides the calls of its source, because it must not prevent a requeue.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container
from operator import itemgetter
from typing import Final, NamedTuple

from dura.base.reserved import RATE_STEP, UNDO_QUESTION
from dura.base.states import OutcomeKind
from dura.db.connection import Connection
from dura.db.statement import with_fragments
from dura.errors import UNREADABLE, raised_by_dura
from dura.records.constants import NOT_STEPS
from dura.records.open_calls import OpenCalls, OpenWait, Outcomes, Source
from dura.records.places import Place
from dura.store.failure_reasons import steps_under
from dura.store.lookup import readable
from dura.store.undo_question import failed_run_in
from dura.store.waking import IS_STEP_WAIT
from dura.stored_json.codec import decode

TRIES: Final = (Source.ATTEMPTS, Source.FAILED_CALLS)
"""The sources that list the steps which were tried. After a requeue, only `FAILED_CALLS` lists them."""

_COLUMNS: Final = (Source.ACTIVITY, Source.OWED, Source.REQUEUE)

_WAITS: Final = f"""
    SELECT step_name, unreached, event_name, timeout_at, question,
           (SELECT COALESCE(e.payload, 'null') FROM events e
            WHERE e.event_name = waits.event_name AND e.emitted_at <= COALESCE(waits.timeout_at, e.emitted_at))
    FROM waits WHERE task_id = ? AND {IS_STEP_WAIT} AND step_name != '{RATE_STEP}' ORDER BY step_name
"""  # noqa: S608 - constants

_IS_LEFT_BEHIND: Final = f"""
    EXISTS (SELECT 1 FROM checkpoints c WHERE c.task_id = :task AND (
        c.checkpoint_name = a.step_name OR c.was = a.step_name
        OR (c.updated_at > {{at}} AND COALESCE(c.kind, '') != '{OutcomeKind.WRITE}')))
"""  # noqa: S608 - a constant
"""SQL for whether the step in the row `a` has an outcome, or any call has stored one after `at`."""

_TRIES: Final = f"""
    SELECT 0, a.step_name, NULL, {_IS_LEFT_BEHIND.format(at="COALESCE(a.begun_at, a.due_at, a.abandoned_at)")}
    FROM dura_calls a WHERE a.task_id = :task AND a.step_name != '' AND a.tried = 1
    UNION ALL
    SELECT a.position, a.step_name, a.run_id, {_IS_LEFT_BEHIND.format(at="a.ended_at")}
    FROM dura_failed_calls a WHERE a.task_id = :task AND a.rewound IS NULL
"""  # noqa: S608 - constants
"""Selects a task's `dura_calls` rows (with position 0 and no run id) together with its failed calls."""

_LAST_FINISHED: Final = with_fragments(f"""
    SELECT checkpoint_name, updated_at FROM checkpoints WHERE task_id = :task AND rowid = (
        SELECT max(@sorted_rowid) FROM checkpoints
        WHERE task_id = :task AND COALESCE(kind, '') NOT IN ({", ".join(f"'{kind}'" for kind in NOT_STEPS)}))
""")  # noqa: S608 - constants


class SlowStep(NamedTuple):
    """A step that a worker has recorded in `runs.activity` because it has been executing for a while."""

    name: str
    first_name: str
    claim: int | None
    """The fencing token of the claim under which the step was recorded."""


def read_open_calls(
    connection: Connection,
    task_id: str,
    run_id: str,
    outcomes: Outcomes,
    sources: Collection[Source],
) -> OpenCalls:
    """Read the calls that a task has begun but not finished, from the given sources.

    Args:
        connection: A connection to the store.
        task_id: The task's id.
        run_id: The run whose `activity` column is read.
        outcomes: The task's outcomes in stored order, as far as the caller has read them.
        sources: The sources to read. The result may include others that the same statements return.
    """
    by_source: dict[Source, Collection[str]] = {}
    left_behind: dict[Source, Container[str]] = {}
    waits: dict[str, OpenWait] = {}
    failed_in: defaultdict[str, set[str]] = defaultdict(set)
    if Source.WAITS in sources:
        waits, left_behind[Source.WAITS] = _waits(connection, task_id)
        by_source[Source.WAITS] = waits
    if any(each in sources for each in TRIES):
        found = connection.execute(_TRIES, {"task": task_id}).fetchall()
        rows = [row[1:] for row in sorted(found, key=itemgetter(0))]
        for source in TRIES:
            own = [row for row in rows if (row[1] is None) == (source is Source.ATTEMPTS)]
            by_source[source] = [step for step, _, _ in own]
            left_behind[source] = set(by_source[source]) - {step for step, _, is_past in own if not is_past}
        for step, failed_run, _ in rows:
            if failed_run is not None:
                failed_in[failed_run].add(step)
    if any(each in sources for each in _COLUMNS):
        activity, token, owed, requeued_from = connection.execute(
            "SELECT r.activity, r.claim_token, t.owed, t.requeued_from FROM runs r "
            "JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = ?",
            (run_id,),
        ).fetchone()
        slow, place = slow_steps_in(activity), place_in(requeued_from)
        by_source[Source.ACTIVITY] = [each.first_name for each in slow]
        # A slow step is no longer executing if it has an outcome, or was recorded under an earlier claim.
        left_behind[Source.ACTIVITY] = {
            each.first_name for each in slow if each.claim != token or each.name in outcomes
        }
        by_source[Source.OWED] = steps_under(readable(owed), "open")
        by_source[Source.REQUEUE] = () if place is None else place.open
    return OpenCalls(
        outcomes=outcomes,
        by_source=by_source,
        left_behind=left_behind,
        waits=waits,
        failed_in=dict(failed_in),
    )


def read_last_finished(connection: Connection, task_id: str) -> tuple[str | None, str]:
    """Return `OpenCalls.last_finished` and when that call was stored, without loading the task's other outcomes."""
    step, stored_at = connection.execute(_LAST_FINISHED, {"task": task_id}).fetchone() or (None, "")
    return step, stored_at


def slow_steps_in(activity: str | None) -> list[SlowStep]:
    """Parse the column `runs.activity`. Returns no steps if it is damaged."""
    try:
        stored = decode(activity)
        # An entry without `first_name` is not known to be a step, like that for the code between steps.
        steps = (each for each in stored["steps"] if "first_name" in each)
        return [
            SlowStep(str(each.get("name")), str(each["first_name"]), stored.get("claim")) for each in steps
        ]
    except raised_by_dura(*UNREADABLE):
        return []


def place_in(stored: str | None) -> Place | None:
    """Parse the column `tasks.requeued_from`. Returns None if it is damaged."""
    try:
        begun, handled = Place(**decode(stored))
        return Place(
            {call: None if before is None else str(before) for call, before in begun.items()},
            {call: str(of) for call, of in handled.items()},
        )
    except raised_by_dura(*UNREADABLE):
        return None


def _waits(connection: Connection, task_id: str) -> tuple[dict[str, OpenWait], set[str]]:
    """Return the waits of a task's function, and the names of the waits that its last run has not reached.

    Two waits are left out because the function did not call them: the wait for the task's own rate, and the
    question whether to undo its steps.
    """
    waits, unreached = {}, set()
    for step, is_unreached, *row in connection.execute(_WAITS, (task_id,)).fetchall():
        wait = OpenWait(*row)
        if step != UNDO_QUESTION or failed_run_in(wait.question) is None:
            waits[step] = wait
            if is_unreached:
                unreached.add(step)
    return waits, unreached
