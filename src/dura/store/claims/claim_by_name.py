"""Finds the pending runs that a pool claims out of order, and gets past those that it cannot run.

`Search` finds runs of certain task names behind a backlog that the pool has no capacity for. Pending runs have no
index by task name, because every spawn and claim would pay for it. The stored counters show whether a wanted run
exists at all. If so, its queue is read in pages, outside any write transaction, starting where the last wanted run
was found. So the backlog is scanned once, not at every claim. A run that is inserted before that cursor is found
when there is none after the cursor, or when the cursors are reset after 30 seconds. A `ShortSearch` avoids even that
scan where it can, but keeps the order of priorities less strictly.
"""

from collections import Counter
from collections.abc import Callable, Collection, Container
from functools import partial
from itertools import takewhile
from time import monotonic
from typing import Final, NamedTuple

from dura.base.clock import add_seconds
from dura.base.states import TERMINAL, State
from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.db.statement import Statement, with_fragments
from dura.db.tables.task_counters import counts
from dura.db.transaction import Transaction
from dura.retry import deferral_seconds
from dura.store.claims.claim_runs import ANY_PRIORITY, ClaimRequest, peek, room_in
from dura.store.waits.wake_runs import LIMITED

_FIRST_PAGE: Final = 16
_LARGEST_PAGE: Final = 256

_MAX_FOUND_RUNS: Final = 16
"""Maximum number of run ids that a search returns. Several are needed, since other workers compete for them."""

_REWIND_SECONDS: Final = 30.0

_SELECT: Final = """
    SELECT r.priority, r.available_at, r.rowid, r.run_id, (SELECT t.task_name FROM tasks t WHERE t.task_id = r.task_id)
    FROM runs r INDEXED BY runs_pending WHERE r.state = 'pending' AND r.queue = :queue AND {}
    ORDER BY r.priority DESC, r.available_at, r.rowid LIMIT +:most
"""

_FROM_THE_TOP: Final = _SELECT.format("r.priority <= :priority")

_FROM_A_PLACE: Final = (
    # SQLite seeks only on the first column of a row-value comparison, and `spawn_many` gives all its runs the
    # same time.
    Statement(
        sqlite=_SELECT.format("r.priority = :priority AND r.available_at = :at AND r.rowid >= :row"),
        postgres=_SELECT.format("r.priority = :priority AND (r.available_at, r.rowid) >= (:at, :row)"),
    ),
    _SELECT.format("r.priority = :priority AND r.available_at > :at"),
    _SELECT.format("r.priority < :priority"),
)
"""Statements that continue from a cursor. They are tried in order, and the first with rows gives the page."""

_MAX_SKIPPED_TASKS: Final = 1_000
"""Maximum number of other live tasks that a `ShortSearch` may pass when it looks for pending tasks by name."""

_OF_NAME: Final = with_fragments("""
    SELECT r.priority, r.available_at, r.rowid, r.run_id, found.task_name FROM (
        SELECT task_name, last_attempt_run FROM tasks INDEXED BY tasks_live
        WHERE task_name = ? AND @in_tasks_live AND +state = 'pending' AND +queue = ?
        ORDER BY enqueue_at LIMIT +?
    ) found CROSS JOIN runs r ON r.run_id = found.last_attempt_run
""")

_FROM_THE_END: Final = """
    SELECT r.priority, r.available_at, r.rowid, r.run_id, (SELECT t.task_name FROM tasks t WHERE t.task_id = r.task_id)
    FROM runs r INDEXED BY runs_pending WHERE r.state = 'pending' AND r.queue = ?
    ORDER BY r.priority, r.available_at DESC, r.rowid DESC LIMIT +?
"""


class _Pending(NamedTuple):
    priority: int
    available_at: str
    row: int
    run_id: str
    name: str


class Search:
    """Searches a pool's queues for pending runs of certain task names. Any thread may call it.

    Args:
        database: The store.
        names: The task names whose runs are wanted.
        stopped: Returns True when a long search should be abandoned.
    """

    def __init__(self, database: Backend, names: Collection[str], stopped: Callable[[], bool]) -> None:
        self.has_passed = False
        """Whether the last search saw pending runs of task names that are not wanted."""
        self._database, self._names, self._stopped = database, names, stopped
        self._places: dict[str, _Pending] = {}
        """For each queue, the last wanted run that was found, where the next search starts."""
        self._rewind_at = 0.0

    def find(self, request: ClaimRequest) -> tuple[str, ...]:
        """Return the ids of some of the best wanted runs that the request allows, best first."""
        if monotonic() >= self._rewind_at:
            self._places, self._rewind_at = {}, monotonic() + _REWIND_SECONDS
        found = [run for queue in self._queues(request) for run in self._in_queue(queue, request)]
        found.sort(key=lambda run: (-run.priority, run.available_at, run.row))
        return tuple(run.run_id for run in found[:_MAX_FOUND_RUNS])

    def _queues(self, request: ClaimRequest) -> set[str]:
        """Return the requested queues that have a pending run of a wanted task, and are neither paused nor full."""
        pending = [
            (queue, name in self._names)
            for queue, name, state, _ in self._database.read_without_snapshot(counts)
            if state == State.PENDING and (request.queues is None or queue in request.queues)
        ]
        self.has_passed = not all(is_wanted for _, is_wanted in pending)
        queues = {queue for queue, is_wanted in pending if is_wanted}
        return {queue for queue in queues if self._database.read(partial(room_in, queue=queue))}

    def _in_queue(self, queue: str, request: ClaimRequest) -> list[_Pending]:
        highest, place = request.highest_priority, self._places.get(queue)
        # Check the head of the queue first, because reclaimed runs and runs of a higher priority are inserted
        # there.
        top = self._database.read(partial(_page, queue=queue, highest=highest, place=None, most=_FIRST_PAGE))
        if found := self._wanted(top):
            return found
        if found := [run for run in self._without_scan(queue) if run.priority <= highest]:
            return found
        if place is not None and place.priority <= highest:
            found = self._from(place, queue, request)
        if top and not found:
            found = self._from(top[-1], queue, request)
        if found:
            self._places[queue] = found[0]
        return found

    def _without_scan(self, queue: str) -> list[_Pending]:  # noqa: ARG002
        """Return wanted runs from behind the head of a queue, if they can be found without reading the backlog."""
        return []

    def _from(self, place: _Pending, queue: str, request: ClaimRequest) -> list[_Pending]:
        most = _FIRST_PAGE
        while page := self._database.read(partial(_page, queue=queue, place=place, most=most)):
            if found := self._wanted(page):
                return found
            # Recheck the counters in a long search, since another worker may have claimed the wanted run.
            if self._stopped() or (most == _LARGEST_PAGE and queue not in self._queues(request)):
                break
            place, most = page[-1]._replace(row=page[-1].row + 1), min(4 * most, _LARGEST_PAGE)
        return []

    def _wanted(self, page: list[_Pending]) -> list[_Pending]:
        return [run for run in page if run.name in self._names]


class ShortSearch(Search):
    """A search that finds the oldest pending tasks of each wanted name in the index of live tasks.

    That would be slow for a name with many sleeping tasks. Its pending runs have usually just been woken, so they
    are looked for at the end of the queue. The backlog is scanned only if they are not there.
    """

    def _without_scan(self, queue: str) -> list[_Pending]:
        return self._database.read(partial(self._read_wanted, queue=queue))

    def _read_wanted(self, connection: Connection, queue: str) -> list[_Pending]:
        pending, others = Counter[str](), Counter[str]()
        for its_queue, name, state, count in counts(connection):
            if name in self._names and state not in TERMINAL:
                (pending if (its_queue, state) == (queue, State.PENDING) else others)[name] += count
        found: list[_Pending] = []
        if crowded := {name for name in pending if others[name] > _MAX_SKIPPED_TASKS}:
            last = map(_Pending._make, connection.execute(_FROM_THE_END, (queue, _LARGEST_PAGE)).fetchall())
            found = [run for run in last if run.name in crowded]
            if len(found) < sum(pending[name] for name in crowded):
                return []
        for name in pending.keys() - crowded:
            found += map(_Pending._make, connection.execute(_OF_NAME, (name, queue, _FIRST_PAGE)).fetchall())
        return found


def _page(
    connection: Connection, *, queue: str, place: _Pending | None, most: int, highest: int = ANY_PRIORITY
) -> list[_Pending]:
    """Return up to `most` pending runs in claim order, starting at `place`, or else at priority `highest`."""
    values: dict[str, object] = {"queue": queue, "most": most, "priority": highest}
    if place is not None:
        values |= {"priority": place.priority, "at": place.available_at, "row": place.row}
    for statement in (_FROM_THE_TOP,) if place is None else _FROM_A_PLACE:
        if rows := connection.execute(statement, values).fetchall():
            if any(tuple(map(type, row[:3])) != (int, str, int) for row in rows):
                raise TypeError("a pending run has a stored value of the wrong type")
            return list(map(_Pending._make, rows))
    return []


_UNDO_RUNS: Final = """
    SELECT t.last_attempt_run FROM tasks t INDEXED BY tasks_undoing
    WHERE t.ending IS NOT NULL AND t.terminal_at IS NULL AND t.task_name = ?
      AND (SELECT r.state = 'pending' AND r.queue = ? AND r.priority <= ? FROM runs r
          WHERE r.run_id = t.last_attempt_run)
    LIMIT +?
"""


def defer_best(tx: Transaction, request: ClaimRequest, names: Container[str], most: int) -> int:
    """Defer up to `most` of the best pending runs without starting them, and return how many were deferred.

    The result is that of a claim and `settle.defer`. This stops at the first run whose task name is not in `names`,
    or whose task has a concurrency limit.
    """
    found = list(
        takewhile(
            lambda each: each.name in names and each.linked != LIMITED, peek(tx.connection, request, most)
        )
    )
    if found and tx.is_remote:
        run_ids = [each.run_id for each in found]
        locked = set(run_ids).difference(tx.lock_free_runs(run_ids))
        found = [each for each in peek(tx.connection, request, most) if each.run_id in locked]
    for claim in found:
        tx.count_transition(claim.queue, claim.name, State.PENDING, State.SLEEPING)
    tx.executemany(
        """
        UPDATE runs SET state = 'sleeping', sleep_cause = 'deferred', available_at = ?, claim_token = ?,
            wake_event = NULL, started_at = COALESCE(started_at, ?), deferrals = deferrals + 1,
            unfit = NULL, unfit_kind = NULL
        WHERE rowid = ?
        """,
        [
            (add_seconds(tx.now, deferral_seconds(each.deferrals)), each.claim_token, tx.now, each.run_row)
            for each in found
        ],
    )
    tx.executemany(
        """
        UPDATE tasks SET state = 'sleeping', first_started_at = COALESCE(first_started_at, ?),
                         first_claim = CASE WHEN first_started_at IS NULL OR first_claim = 0 THEN 0 END
        WHERE rowid = ?
        """,
        [(tx.now, each.task_row) for each in found],
    )
    tx.workers_to_wake += bool(found)
    return len(found)


def pending_undo_runs(connection: Connection, request: ClaimRequest, names: Collection[str]) -> list[str]:
    """Return the ids of some pending runs that execute undo steps, for tasks with these names.

    Only runs that `request` may claim are returned.
    """
    found: list[str] = []
    for queue, name, state, _ in counts(connection):
        is_served = request.queues is None or queue in request.queues
        if state == State.PENDING and name in names and is_served and room_in(connection, queue):
            rows = connection.execute(
                _UNDO_RUNS, (name, queue, request.highest_priority, _MAX_FOUND_RUNS)
            ).fetchall()
            found += [row[0] for row in rows]
    return found
