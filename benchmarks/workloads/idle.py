"""The threads and the memory that a worker's process gains with conversations that wait for a message."""

from benchmarks.store import Store
from benchmarks.workloads.chat_worker import with_worker


def run(store: Store, *, conversations: int, of_peers: int) -> dict[str, float]:
    """A tenth as many come first and are not counted, since they start threads and fill caches that all share."""
    count = conversations if store.ours else of_peers
    with with_worker(store) as (_, start):
        before, after = start(count // 10), start(count)
    memory, threads = (max(after[key] - before[key], 0) for key in ("memory", "threads"))
    return {"memory": memory * 1000 / count, "threads": threads}
