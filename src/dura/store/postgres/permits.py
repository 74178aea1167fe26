"""How the connections of a process are divided, so that it keeps its maximum and no kind of work starves another."""

from __future__ import annotations

import sys
from queue import Empty, SimpleQueue
from time import monotonic
from typing import Final

from dura.locks import let_greenlets_run

DEFAULT_CONNECTIONS: Final = 20

_SESSIONS: Final = 3
"""A pool listens on one and holds its lock on another, and `result()` listens too."""

_RESERVED: Final = _SESSIONS + 3
"""Also one each for the leader of the write queue, for leases, and for the main thread, which Ctrl-C could make lose a permit."""

LEAST_CONNECTIONS: Final = _RESERVED + 2


class Permits:
    """The right to use one of a number of connections. `purpose` names them in errors."""

    def __init__(self, count: int, purpose: str) -> None:
        self.count, self.purpose = count, purpose
        self.free: SimpleQueue[Permits] = SimpleQueue()
        """Put a permit here to give it back."""
        for _ in range(count):
            self.free.put(self)

    def take(self, held: list[Permits], deadline: float = 0.0) -> bool:
        """Add a permit to `held`, unless none is free until the deadline. Returns whether it has."""
        if "gevent" in sys.modules:
            let_greenlets_run(self.free.empty, deadline)
        try:
            # One call takes it and notes that, so that no interrupt comes in between.
            held.extend(map(self.free.get, [True], [max(deadline - monotonic(), 0)]))
        except Empty:
            return False
        return True


class Shares:
    """The permits of a process."""

    def __init__(self, most: int) -> None:
        rest = most - _RESERVED
        self.leader = Permits(1, "shared commits")
        self.leases = Permits(1, "leases")
        self.calls = Permits(rest - rest // 2, "reads and single writes")
        self.transactions = Permits(rest // 2, "transactions")
        self._sessions = Permits(_SESSIONS, "sessions")

    def take_session(self, held: list[Permits]) -> bool:
        """Take a permit for a long time. Further pools of the process get those of transactions, except for the last one."""
        spare = self.transactions
        return self._sessions.take(held) or (spare.free.qsize() > 1 and spare.take(held))


def give_back(held: list[Permits]) -> None:
    """Give back the permit in `held`, if there is one."""
    if held:
        (permits := held.pop()).free.put(permits)
