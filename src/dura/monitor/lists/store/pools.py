"""Reads the registered worker pools, the tasks that they define, and the steps that they are executing.

`dura check` does not validate these values, so the functions here use whatever part of a value is readable.
"""

import json
from collections.abc import Collection, Iterator, Set
from dataclasses import fields
from typing import Any, Final, get_args, get_type_hints
from weakref import WeakKeyDictionary

from dura.base.clock import add_seconds
from dura.base.system.files import liveness_files
from dura.base.system.processes.processes import process_presence
from dura.db.concurrency.pool_ids import file_name, is_pool_number, lock_kind, pool_number, presence_by_id
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.records import BlockedLoop, PoolRow, RegisteredTask, StackFrame, StepInProgress
from dura.records.monitor.pools import living
from dura.store.claims.pool_registry import SILENT_SECONDS
from dura.store.queries.decode_rows import field_of, moment_of, names_in, object_of, record

_read: Final[WeakKeyDictionary[ReadTransaction, tuple[PoolRow, ...]]] = WeakKeyDictionary()
"""The cached result of `pools` for each transaction.

A pool's lock can change during a transaction, but all parts of a snapshot must agree on which pools are
alive.
"""

_OPTIONAL_FIELDS: Final = {
    each.name: get_args(get_type_hints(RegisteredTask)[each.name])[0]
    for each in fields(RegisteredTask)
    if each.default is None
}
"""The type of each field of `RegisteredTask` that is read from the stored key of the same name."""


def pools(tx: ReadTransaction) -> tuple[PoolRow, ...]:
    """Return the registered pools, the newest first."""
    if (found := _read.get(tx)) is not None:
        return found
    rows = tx.rows(
        """
        SELECT pool_id, host, pid, version, lock_number, file, workers, concurrency, queues, tasks,
            schedules, started_at,
               seen_at, stopped_at, missed_at, stop_asked_at, draining_at, blocked, serving_failure
        FROM dura_pools ORDER BY rowid DESC
        """
    )
    locks = tx.living(
        set(filter(is_pool_number, (str(row["lock_number"]) for row in rows if not row["stopped_at"])))
    )
    found = tuple(_pool(row, _presence(tx, row, locks.get(row["lock_number"]))) for row in rows)
    if not tx.truncated:
        _read[tx] = found
    return found


def registered_tasks(tx: ReadTransaction) -> tuple[RegisteredTask, ...]:
    """Return the task definitions that pools have registered, sorted by name."""
    found = {name: _registered(name, stored, pool) for pool, name, stored in _definitions(tx) if stored}
    return tuple(found[name] for name in sorted(found))


def allowed_attempts(tx: ReadTransaction, names: Set[str]) -> dict[str, int]:
    """Return the `attempts` option with which pools have defined each of these task names.

    A name is missing from the result if no pool has registered that option for it.
    """
    return {
        name: attempts
        for _, name, stored in _definitions(tx, names)
        if (attempts := field_of(stored, "attempts", int))
    }


def task_origins(stored: str | None) -> dict[str, tuple[str, dict[str, Any]]]:
    """Return each task's application and code checksums from a pool's definitions.

    The checksums are keyed by the name of the compiler that produced the code.
    """
    tasks = ((name, _object(each)) for name, each in object_of(stored).items())
    return {name: (str(each.get("app_name") or ""), _object(each.get("code"))) for name, each in tasks}


def renewing_workers(tx: ReadTransaction, worker_ids: Set[str]) -> set[str]:
    """Return the ids among `worker_ids` whose pools renew their leases in the background."""
    if not worker_ids:
        return set()
    renewing = {row[0] for row in tx.rows("SELECT pool_id FROM dura_pools WHERE renews_leases = 1")}
    return {
        each for pool in living(pools(tx)) if pool.pool_id in renewing for each in pool.worker_ids
    } & worker_ids


def is_renewed(tx: ReadTransaction, worker_id: str, expires_at: str, renewing: Set[str]) -> bool:
    """Whether a lease is being renewed: one of the `renewing_workers` holds it, and has not let it expire."""
    return worker_id in renewing and expires_at > tx.now


def steps_in_progress(activity: str | None, claim_token: int) -> tuple[StepInProgress, ...]:
    """Parse `runs.activity` into the steps that a run is executing, the earliest first.

    The result is empty if the value was written under an earlier claim than `claim_token`.
    """
    stored = object_of(activity)
    if stored.get("claim") != claim_token:
        return ()
    return tuple(
        StepInProgress(
            step_name=str(step.get("name", "")),
            since=moment_of(step.get("since")),
            attempt=field_of(step, "attempt", int),
            attempts=field_of(step, "attempts", int),
            stack=stack_in(step.get("stack")),
            stack_at=moment_of(step.get("stack_at")),
            sleep_seconds=field_of(step, "sleeps", float),
            logged_at=moment_of(step.get("logged_at")),
        )
        for step in map(_object, field_of(stored, "steps", list) or ())
    )


def _definitions(
    tx: ReadTransaction, names: Set[str] | None = None
) -> Iterator[tuple[PoolRow, str, dict[str, Any]]]:
    """Yield each task name, or each of `names`, with its definition and the pool that has registered it."""
    known: set[str] = set()
    # Prefer living pools, because after a deployment is rolled back, the newest pool's code no longer runs.
    for pool in sorted(pools(tx), key=lambda pool: pool.presence != "alive"):
        if new := {name for name in pool.task_names if names is None or name in names} - known:
            known |= new
            row = tx.first("SELECT definitions FROM dura_pools WHERE pool_id = ?", (pool.pool_id,))
            stored = object_of(row[0] if row else None)
            yield from ((pool, name, _object(stored.get(name))) for name in new)


def _presence(tx: ReadTransaction, row: Row, has_lock: bool | None) -> str:
    if row["stopped_at"] is not None:
        return "stopped"
    # Lock files belong to a folder, so a backup in the same folder would see the locks of the original
    # store's pools. Compare the file names to rule that out.
    if row["file"] is not None and row["file"] != file_name(tx.path):
        return "gone"
    if has_lock is not None:
        return "alive" if has_lock else "gone"
    if row["file"] is not None and row["lock_number"] is not None:
        if row["missed_at"] is not None:
            # The pool's lock file was removed, and another process may have its process id by now.
            return "gone"
        if lock_kind(str(row["lock_number"])) != liveness_files.KIND:
            # The pool ran on another operating system, whose process ids mean nothing here even if the host
            # name is the same.
            return "unknown"
    process = process_presence(str(row["host"]), row["pid"] if isinstance(row["pid"], int) else 0)
    if row["lock_number"] is not None or process == "gone":
        return process
    return "alive" if str(row["seen_at"]) >= add_seconds(tx.now, -SILENT_SECONDS) else "gone"


def _pool(row: Row, presence: str) -> PoolRow:
    tasks, blocked = object_of(row["tasks"]), object_of(row["blocked"])
    lives = presence in ("alive", "unknown")
    is_lost = presence == "gone" and row["stop_asked_at"] is None
    failure = object_of(row["serving_failure"]) if lives else {}
    loop = BlockedLoop(
        since=moment_of(blocked.get("since")),
        task_id=field_of(blocked, "task", str),
        stack=stack_in(blocked.get("stack")),
    )
    return record(
        PoolRow,
        row,
        presence=presence,
        lost_at=moment_of(row["seen_at" if row["lock_number"] is None else "missed_at"]) if is_lost else None,
        draining_at=moment_of(row["draining_at"] or row["stop_asked_at"]),
        worker_ids=names_in(row["workers"]) or (),
        queues=None if row["queues"] is None else names_in(row["queues"]) or (),
        task_names=tuple(tasks),
        async_names=tuple(name for name, is_async in tasks.items() if is_async),
        schedules=names_in(row["schedules"]) or (),
        blocked=loop if blocked and lives else None,
        serving_error=str(failure.get("error")) if failure else None,
        serving_failed_at=moment_of(failure.get("since")),
        left_names=tuple(map(str, field_of(failure, "tasks", list) or ())),
    )


def _registered(name: str, stored: dict[str, Any], pool: PoolRow) -> RegisteredTask:
    form = stored.get("form")
    return RegisteredTask(
        name=name,
        queue=str(stored.get("queue") or "default"),
        priority=field_of(stored, "priority", int) or 0,
        form=json.dumps(form) if isinstance(form, dict) else None,
        about=str(stored.get("about") or ""),
        served=pool.presence == "alive",
        **{key: field_of(stored, key, kind) for key, kind in _OPTIONAL_FIELDS.items()},
    )


def stack_in(stored: Any) -> tuple[StackFrame, ...]:
    """Convert a stored stack trace to `StackFrame` records, skipping damaged frames."""
    frames = []
    for frame in stored if isinstance(stored, list) else ():
        match frame:
            case [str(path), int(line), str(function), str(code), bool(own)]:
                frames.append(StackFrame(path=path, line=line, function=function, code=code, own=own))
            case _:
                pass  # The frame is damaged, so skip it.
    return tuple(frames)


def _object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def presences(tx: ReadTransaction, worker_ids: Collection[str]) -> dict[str, str]:
    """Return `alive`, `gone` or `unknown` for the process of each worker, by worker id."""
    if not worker_ids:
        return {}
    registered: dict[str, str] = {}
    # Several pools may share a worker id that the application chose. Prefer a living pool, then the newest.
    for pool in sorted(pools(tx), key=lambda pool: pool.presence != "alive"):
        registered = dict.fromkeys(pool.worker_ids, pool.presence) | registered
    found = {each: registered[each] for each in worker_ids if registered.get(each) in ("alive", "gone")}
    # Check the locks of the remaining workers, because a stopped pool keeps its lock while steps that it
    # could not wait for are still running.
    numbers = {each: pool_number(each) for each in worker_ids if each not in found}
    locks = tx.living({number for number in numbers.values() if number is not None})
    for worker_id, number in numbers.items():
        if number in locks:
            found[worker_id] = "alive" if locks[number] else "gone"
        elif registered.get(worker_id) == "unknown" and number is not None:
            found[worker_id] = "unknown"
        else:
            found[worker_id] = "gone" if registered.get(worker_id) == "stopped" else presence_by_id(worker_id)
    return found


def lease_holders(tx: ReadTransaction) -> set[str]:
    """Return the ids of all workers that hold a lease."""
    sql = "SELECT DISTINCT claimed_by FROM runs WHERE state = 'running' AND claim_expires_at > ''"
    return {str(row[0]) for row in tx.rows(sql)}
