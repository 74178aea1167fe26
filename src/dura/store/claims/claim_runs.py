"""Hands pending runs to workers, each with a lease and a fencing token.

The best run has the highest priority, then the earliest `available_at`, then the lowest rowid. It is found by
reading a partial index up to a LIMIT, so the cost of a claim does not depend on the size of the store. A pending
run can be claimed even if its `available_at` is in the future, so setting the clock back delays only sleeping runs.

A queue with a concurrency limit offers only as many runs as it has free slots. Its other runs are not read,
so they delay no other queue.

A new token is larger than the run's last token and than the current time in microseconds, because a store
that was restored from a backup does not know the latest tokens. A random number is added in case the clock
was set back. Tokens stay below 2**53, so that every JSON reader keeps them exact.

`claim` does the work, in the transaction of a worker's turn (see `settle_and_claim`). On PostgreSQL,
`hot_path.sql` makes all claims but those for particular runs.
"""

import math
import os
import random
from collections.abc import Callable, Sequence
from dataclasses import field
from itertools import takewhile
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

from dura.base.clock import add_seconds, microseconds
from dura.base.reserved_names import AWAITED, QUEUE_LOCK
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import State
from dura.db.connection import Connection
from dura.db.statement import with_fragments
from dura.db.transaction import Transaction
from dura.retry import MAX_CRASHES
from dura.store.claims.crash_blame import Spare
from dura.store.queries.engine_queries import SLOTS_IN_USE, is_restricted
from dura.store.waits.wake_runs import LINKED

ANY_PRIORITY: Final = 2**63 - 1

_MAX_CLAIMED_PARAMS_SIZE: Final = 1_000_000
"""A claim has "" in place of larger params, which `read_params` reads after the commit. `hot_path.sql` repeats it.

If they exhausted the worker's memory inside the transaction, the run would stay first in its queue for ever.
"""

_LATEST_TOKEN: Final = 2**52
"""Cap on the clock value, in microseconds (the year 2112), that tokens start from, so they can keep rising."""

_random: Final = random.Random()
"""Generator for token increments. Tokens are not secret, and system randomness would release the GIL."""


class ClaimRow(NamedTuple):
    """What a transaction returns of a claim that it has made: the run as it is now, and its worker."""

    run_row: int
    task_row: int
    """The rowid of the task, as `run_row` is that of the run."""
    run_id: str
    task_id: str
    attempt: int
    name: str
    params: str
    """The params as JSON. The caller decodes them outside the transaction, so that damage fails no other claim."""
    claim_token: int
    queue: str
    reclaims: int
    deferrals: int
    fresh: bool
    """Whether the task has no history: no step has finished, failed, begun or waited, and nothing was published."""
    deadline_at: str
    """The task's deadline, or an empty string if it has none."""
    ending: str
    """The task's `Ending` as JSON if this run is to run its undo steps, or an empty string for an ordinary run."""
    linked: int
    """Nonzero if the task has a parent or a concurrency limit (see `wake_runs.Run`)."""
    undoes: int
    by_name: int
    meta: str
    """The task's metadata as JSON, or an empty string if it has none."""
    has_refusals: int
    scheduled_for: str
    """The due time for which a schedule has spawned the task, or an empty string."""
    defaults: str
    """The task's stored defaults as JSON, or an empty string if it has none."""
    limit_count: int
    """The number of slots in the task's limit, or 0 if it has no limit."""
    worker_id: str
    lease_seconds: float
    expires_at: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Outlook:
    """What is left to do after a claim, which tells an idle worker how long it may wait."""

    due_at: str | None
    """When the next sleeping run is due or the next lease expires, or None if no run is sleeping or running."""
    has_pending: bool
    """Whether a run is pending in one of the request's queues that is not paused."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClaimRequest:
    """A request to claim a run: for which worker, for how long, and which runs."""

    worker_id: str
    lease_seconds: float
    queues: tuple[str, ...] | None
    """The queues to claim from, or None for all queues."""
    max_priority: int | None
    """The highest priority that a claimed run may have, or None for no limit."""
    undoing: frozenset[str] = frozenset()
    """Task names for which the claim enables undo steps if the task was spawned by name (see `task_rules`)."""
    only: tuple[str, ...] | None = None
    """The ids of the runs to choose from, best first (see `claim_by_name`), or None to allow any run."""
    names: frozenset[str] | None = None
    """If set, the best run is claimed only if its task has one of these names; otherwise nothing is claimed."""
    spare: Spare | None = field(default=None, compare=False)
    """Callback that picks the expired leases which the worker's pool must not reclaim, or None to reclaim all."""
    expects_run: bool = False
    """Whether to claim at once, without first reading whether there is a run. That saves a server's round trip."""
    note_outlook: Callable[[Outlook | None], None] | None = field(default=None, compare=False)
    """Callback that gets the `Outlook` if PostgreSQL can send it with the claim's answer, or None for no need."""

    @property
    def highest_priority(self) -> int:
        """`max_priority` as a bound for a query."""
        return ANY_PRIORITY if self.max_priority is None else self.max_priority


kind_of: Final = attrgetter("queues", "max_priority", "only", "names", "lease_seconds")
"""Returns what requests must have in common to be served by one call of `claim`."""

_CLAIM: Final = f"""
    r.rowid, t.rowid, r.run_id, r.task_id, r.attempt, t.task_name,
    CASE WHEN @params_size > {_MAX_CLAIMED_PARAMS_SIZE} THEN '' ELSE t.params END,
    max(r.claim_token, ?) + ?, r.queue, r.reclaims, r.deferrals,
    t.has_items IS NULL AND t.requeued_from IS NULL AND r.activity IS NULL AND t.begun_before_3 IS NULL
    AND NOT EXISTS (SELECT 1 FROM checkpoints WHERE task_id = r.task_id @for_each_row)
    AND NOT EXISTS (SELECT 1 FROM waits WHERE task_id = r.task_id AND step_name != '{AWAITED}' @for_each_row)
    AND NOT EXISTS (SELECT 1 FROM dura_calls WHERE task_id = r.task_id @for_each_row),
    COALESCE(t.deadline_at, ''), COALESCE(t.ending, ''), {LINKED}, t.undoes, t.by_name, COALESCE(t.meta, ''),
    COALESCE(t.has_refusals, 0), COALESCE(t.scheduled_for, ''), COALESCE(t.defaults, ''),
    CAST(COALESCE(t.limit_count, 0) AS INTEGER)
"""  # noqa: S608 - constants
"""The leading fields of `ClaimRow`, for a query of `runs r` and `tasks t`."""

_TYPES: Final = (
    int, int, str, str, int, str, str, int, str, int, int, int, str, str, int, int, int, str, int, str, str, int,
)  # fmt: skip
"""The types of the columns in `_CLAIM`, unless a row is damaged."""

_WIDTH: Final = len(_TYPES)

_OF_FIRST_QUEUE: Final = with_fragments(f"""
    SELECT {_CLAIM}, r.queue = (
        SELECT CASE WHEN NOT EXISTS (SELECT 1 FROM dura_queues WHERE queue = p.queue) THEN p.queue END
        FROM runs p INDEXED BY runs_pending WHERE p.state = 'pending' AND p.queue >= '' ORDER BY p.queue DESC LIMIT 1)
    FROM runs r INDEXED BY runs_pending LEFT JOIN tasks t ON t.task_id = r.task_id
    WHERE r.state = 'pending' AND r.queue >= ''
    ORDER BY r.queue, r.priority DESC, r.available_at, r.rowid LIMIT +?
""")  # noqa: S608 - a constant
"""Selects the best pending runs of the first queue by name, as a fast path for a single busy queue.

The last column is 1 if no other queue has pending runs, and this queue is neither paused nor limited. Its
subquery is evaluated only once.
"""

_OF_ONE_QUEUE: Final = with_fragments(f"""
    SELECT {_CLAIM}, -r.priority, r.available_at, r.rowid, (SELECT concurrency FROM dura_queues WHERE queue = r.queue)
    FROM runs r INDEXED BY runs_pending LEFT JOIN tasks t ON t.task_id = r.task_id
    WHERE r.state = 'pending'
      AND r.queue = (SELECT ? WHERE NOT EXISTS (SELECT 1 FROM dura_queues WHERE queue = ? AND paused_at IS NOT NULL))
      AND r.priority <= ?
    ORDER BY r.priority DESC, r.available_at, r.rowid LIMIT +?
""")  # noqa: S608 - a constant
"""Selects the best pending runs of one queue.

The last columns are the sort key for merging the runs of several queues, and the queue's concurrency limit. A
paused queue's name is replaced by NULL, so that none of its runs is read. A separate condition would be
evaluated for each run.
"""

_QUEUES_BY_RANK: Final = """
    WITH RECURSIVE names (name) AS (
        SELECT min(queue) FROM runs INDEXED BY runs_pending WHERE state = 'pending'
        UNION ALL
        SELECT (SELECT min(queue) FROM runs INDEXED BY runs_pending WHERE state = 'pending' AND queue > names.name)
        FROM names WHERE names.name IS NOT NULL
    )
    SELECT name FROM names CROSS JOIN runs head ON head.rowid = (
        SELECT p.rowid FROM runs p INDEXED BY runs_pending
        WHERE p.state = 'pending' AND p.queue = names.name AND p.priority <= ?
        ORDER BY p.priority DESC, p.available_at, p.rowid LIMIT 1)
    ORDER BY head.priority DESC, head.available_at, head.rowid
"""
"""Selects the queues that have pending runs up to a priority, ordered by their best runs."""

_BY_ID: Final = with_fragments(f"""
    SELECT {_CLAIM}, r.queue FROM runs r LEFT JOIN tasks t ON t.task_id = r.task_id
    WHERE r.run_id = ? AND +r.state = 'pending'
""")  # noqa: S608 - a constant


def claim(tx: Transaction, requests: Sequence[ClaimRequest]) -> list[ClaimRow]:
    """Claim one pending run for each of some requests of one kind, in order, as long as there are any."""
    wanted, least_token = requests[0], min(microseconds(tx.now), _LATEST_TOKEN)
    if wanted.only is None:
        rows = _best_pending(tx.connection, wanted, len(requests), least_token, token_step())
    else:
        rows = _still_pending(tx, wanted.only, len(requests), least_token, token_step())
    claims, expires_at = [], add_seconds(tx.now, wanted.lease_seconds) if rows else ""
    for request, row in zip(requests, rows, strict=False):
        fields = row[:_WIDTH]
        if tuple(map(type, fields)) != _TYPES:
            raise TypeError("a pending run, or its task, has a stored value of the wrong type")
        made = tuple.__new__(ClaimRow, (*fields, request.worker_id, wanted.lease_seconds, expires_at))
        if wanted.names is not None and made.name not in wanted.names:
            break
        if made.by_name and made.name in request.undoing:
            made = made._replace(undoes=1, by_name=0)
            tx.execute(
                "UPDATE tasks SET undoes = 1, by_name = 0, max_reclaims = COALESCE(max_reclaims, ?) WHERE rowid = ?",
                (MAX_CRASHES, made.task_row),
            )
        claims.append(made)
    if claims:
        start(tx, claims)
    return claims


def start(tx: Transaction, claims: Sequence[ClaimRow]) -> None:
    """Mark the claimed runs and their tasks as running, and store each claim's lease and token."""
    runs, tasks = [], []
    for made in claims:
        runs.append((made.worker_id, made.expires_at, made.claim_token, tx.now, made.run_row))
        tasks.append((tx.now, made.claim_token, made.task_row))
        tx.count_transition(made.queue, made.name, State.PENDING, State.RUNNING)
    tx.executemany(
        """
        UPDATE runs SET state = 'running', claimed_by = ?, claim_expires_at = ?, claim_token = ?,
                        started_at = COALESCE(started_at, ?)
        WHERE rowid = ?
        """,
        runs,
    )
    tx.executemany(
        """
        UPDATE tasks SET state = 'running', first_started_at = COALESCE(first_started_at, ?),
                         first_claim = CASE WHEN first_started_at IS NULL OR first_claim = 0 THEN ? END
        WHERE rowid = ?
        """,
        tasks,
    )


def token_step() -> int:
    """Return a random amount, from 1 to 1,048,576, by which to raise a fencing token."""
    # The forks of a process inherit its generator, so the process id is added to make their steps differ.
    return 1 + (_random.getrandbits(20) + os.getpid()) % 2**20


def _best_pending(
    connection: Connection, request: ClaimRequest, count: int, least_token: int = 0, step: int = 1
) -> list[tuple[Any, ...]]:
    """Return the rows of the `count` best pending runs that may be claimed, each with its next token."""
    if request.queues is None and request.max_priority is None:
        first = connection.execute(_OF_FIRST_QUEUE, (least_token, step, count)).fetchall()
        if not first and connection.execute("SELECT 1 FROM runs WHERE state = 'pending' LIMIT 1").fetchone():
            raise TypeError("the queue of a pending run is not text")
        if not first or first[0][_WIDTH]:
            return first
    queues, highest = request.queues, request.highest_priority
    if queues is None:
        queues = tuple(queue for (queue,) in connection.execute(_QUEUES_BY_RANK, (highest,)).fetchall())
    best: list[tuple[Any, ...]] = []
    offering = 0
    for queue in queues:
        if request.queues is None and offering == count:
            # We have runs from `count` queues, and each of those has a better run than any later queue.
            break
        found = connection.execute(
            _OF_ONE_QUEUE, (least_token, step, queue, queue, highest, count)
        ).fetchall()
        if found and (concurrency := found[0][-1]) is not None:
            del found[max(concurrency - _slots_in_use(connection, queue), 0) :]
        best += found
        offering += bool(found)
    return best if len(queues) == 1 else sorted(best, key=itemgetter(slice(_WIDTH, None)))[:count]


def _still_pending(
    tx: Transaction, run_ids: Sequence[str], count: int, least_token: int, step: int
) -> list[tuple[Any, ...]]:
    """Return the rows of the first `count` of `run_ids` that can still be claimed, with their next tokens."""
    best: list[tuple[Any, ...]] = []
    for run_id in run_ids:
        if len(best) == count:
            break
        if tx.lock_free_runs([run_id]):
            continue
        for row in tx.execute(_BY_ID, (least_token, step, run_id)).fetchall():
            queue = row[-1]
            if is_restricted(tx.connection, queue):
                tx.lock_name(f"{QUEUE_LOCK}{queue}")
            if room_in(tx.connection, queue) > sum(other[-1] == queue for other in best):
                best.append(row)
    return best


def peek(connection: Connection, request: ClaimRequest, count: int) -> list[ClaimRow]:
    """Return up to `count` claims that `request` could make among all runs, ending before a damaged run."""
    rows = _best_pending(connection, request, count)
    sound = takewhile(lambda row: tuple(map(type, row[:_WIDTH])) == _TYPES, rows)
    return [ClaimRow._make((*row[:_WIDTH], request.worker_id, 0, "")) for row in sound]


def has_pending(connection: Connection, request: ClaimRequest) -> bool:
    """Whether `request` allows any pending run, even a damaged one."""
    return bool(_best_pending(connection, request, 1))


def read_params(connection: Connection, task_id: str) -> str:
    """Return the params that a claim has left out, or "null" if the task has since been removed."""
    rows = connection.execute("SELECT params FROM tasks WHERE task_id = ?", (task_id,)).fetchall()
    return str(rows[0][0]) if rows else "null"


def room_in(connection: Connection, queue: str) -> float:
    """Return how many more runs of a queue may be claimed: 0 if it is paused, infinity if it has no limit."""
    sql = "SELECT CASE WHEN paused_at IS NULL THEN concurrency ELSE 0 END FROM dura_queues WHERE queue = ?"
    (limit,) = connection.execute(sql, (queue,)).fetchone() or (None,)
    return math.inf if limit is None else limit and max(int(limit) - _slots_in_use(connection, queue), 0)


def _slots_in_use(connection: Connection, queue: str) -> int:
    return int(connection.execute(SLOTS_IN_USE, (queue,)).fetchone()[0])
