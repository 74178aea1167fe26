"""Whether the processes of workers are there."""

from __future__ import annotations

from collections.abc import Collection

from dura.store.lifecycle.holders import pool_number, presence_by_id
from dura.store.queries.pools import pools
from dura.store.queries.read_transaction import ReadTransaction


def presences(tx: ReadTransaction, worker_ids: Collection[str]) -> dict[str, str]:
    """Return for each worker of a store `alive`, `gone` or `unknown`."""
    if not worker_ids:
        return {}
    registered: dict[str, str] = {}
    # An id that the application has chosen may be that of several pools. One that lives counts, else the newest.
    for pool in sorted(pools(tx), key=lambda pool: pool.presence != "alive"):
        registered = dict.fromkeys(pool.worker_ids, pool.presence) | registered
    found = {each: registered[each] for each in worker_ids if registered.get(each) in ("alive", "gone")}
    # A stopped pool keeps its lock while steps go on that it could not wait for.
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
