"""Divides a process's `max_connections` among kinds of work, so that no kind starves another."""

from __future__ import annotations

import sys
from queue import Empty, SimpleQueue
from time import monotonic
from typing import Final

from dura.base.locks import let_greenlets_run

DEFAULT_CONNECTIONS: Final = 20

_SESSIONS: Final = 3
"""Long-lived connections: two for a worker pool (LISTEN and its liveness lock), and one for `result()`."""

_RESERVED: Final = _SESSIONS + 3
"""Connections with a fixed purpose: the sessions, the write queue's leader, leases, and the main thread.

The main thread takes no permit, because Ctrl-C could make it leak one.
"""

MIN_CONNECTIONS: Final = _RESERVED + 2


class Permits:
    """A semaphore for `count` connections. `purpose` describes those connections in error messages."""

    def __init__(self, count: int, purpose: str) -> None:
        self.count, self.purpose = count, purpose
        self.free: SimpleQueue[Permits] = SimpleQueue()
        """One entry per free permit. To release a permit, put this object back into the queue."""
        for _ in range(count):
            self.free.put(self)

    def take(self, held: list[Permits], deadline: float = 0.0) -> bool:
        """Acquire a permit and append it to `held`. Return False if none becomes free before `deadline`."""
        if "gevent" in sys.modules:
            let_greenlets_run(self.free.empty, deadline)
        try:
            # Acquire and record the permit in a single C call, so that no interrupt can come in between.
            held.extend(map(self.free.get, [True], [max(deadline - monotonic(), 0)]))
        except Empty:
            return False
        return True


class Shares:
    """The connection permits of one process, grouped by purpose."""

    def __init__(self, most: int) -> None:
        rest = most - _RESERVED
        self.leader = Permits(1, "shared commits")
        self.leases = Permits(1, "leases")
        self.calls = Permits(rest - rest // 2, "reads and single writes")
        self.transactions = Permits(rest // 2, "transactions")
        self._sessions = Permits(_SESSIONS, "sessions")

    def take_session(self, held: list[Permits]) -> bool:
        """Acquire a permit for a long-lived connection, without waiting, and return whether that succeeded.

        When the permits for sessions run out, those for transactions are used, except for the last one.
        """
        spare = self.transactions
        return self._sessions.take(held) or (spare.free.qsize() > 1 and spare.take(held))


def give_back(held: list[Permits]) -> None:
    """Release the permit in `held`, if there is one."""
    if held:
        (permits := held.pop()).free.put(permits)
