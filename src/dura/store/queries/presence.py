"""Finds out whether the process of a worker is still alive."""

from __future__ import annotations

from collections.abc import Collection

from dura.db.pool_numbers import pool_number, presence_by_id
from dura.db.reading import ReadTransaction
from dura.store.queries.pools import pools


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
