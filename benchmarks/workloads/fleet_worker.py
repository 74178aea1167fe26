"""Second processes with a pool each, which reach the server through a proxy that delays each round trip."""

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from tests.support.postgres.proxy import Proxy

from benchmarks.server_store import ServerStore
from benchmarks.tally import Tally

_DELAY_SECONDS: Final = 0.002
_PATIENCE_SECONDS: Final = 60


@contextmanager
def with_fleet(
    store: ServerStore, processes: int, **options: Any
) -> Iterator[tuple[Proxy, Callable[[], int]]]:
    """Start the pools together. Gives the proxy, and a function that counts the jobs of all pools so far."""
    with Proxy(store, store.address(), delay=_DELAY_SECONDS) as proxy, ExitStack() as stack:
        others = [
            stack.enter_context(store.second("fleet_worker", address=proxy.address, **options))
            for _ in range(processes)
        ]

        def jobs() -> int:
            for other in others:
                other.send("count")
            return sum(other.receive() for other in others)

        for other in others:
            stack.callback(other.kill)  # A system that has claimed its whole backlog would finish it first.
            other.receive()
        for other in others:
            other.send("begin")
        yield proxy, jobs


def wait_for_jobs(jobs: Callable[[], int], count: int) -> None:
    """Wait until so many jobs have run, for at most a minute."""
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while (done := jobs()) < count:
        if time.monotonic() > deadline:
            raise TimeoutError(f"only {done} of {count} jobs ran within {_PATIENCE_SECONDS} s")
        time.sleep(0.02)


def run(
    store: ServerStore,
    *,
    address: str,
    workers: int,
    steps: int = 0,
    limited: bool = False,
    tuning: dict[str, float] | None = None,
) -> dict[str, float]:
    store.relayed = address
    tally = Tally(store.watch, expected=0, steps=steps)
    with store.open(workers=workers) as system:
        print(json.dumps("ready"), flush=True)
        sys.stdin.readline()
        with system.fleet_pool(workers, tally.job, limited=limited, **tuning or {}):
            for _ in sys.stdin:
                print(tally.latest, flush=True)
    return {}
