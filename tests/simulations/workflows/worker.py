"""A worker process that ends itself: `python worker.py STORE FOLDER BEGAN ENDING ENTRIES`.

The ending is due when it has written so many entries to the ledgers, so it hits running programs on a machine of any speed.
"""

import itertools
import logging
import os
import signal
import sys
import threading
from datetime import datetime
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])

from dura.store.scheduling import rate_limits
from simulations.workflows.interpreter import Interpreter
from simulations.workflows.ledger import Entry

ENDINGS: Final = ("call", "return", "raise", "saw", "clock", "anywhere", "sigterm", "sigterm")
"""SIGKILL at the next entry of a kind; when the engine reads the clock, which it does inside each transaction; a few
milliseconds later, wherever that is. Or SIGTERM."""

_LEASE: Final = 1e6
"""No lease of a living process expires, however fast the clock and slow the machine."""


class Worker(Interpreter):
    def __init__(self, store: str, folder: str, began: str, ending: str, entries: str) -> None:
        self._ending, self._entries = ending, int(entries)
        self._written, self._due = itertools.count(1), False
        super().__init__(store, Path(folder), float(began))

    def write(self, entry: Entry) -> None:
        super().write(entry)
        if next(self._written) == self._entries:
            self._due = True
            if self._ending == "anywhere":
                threading.Timer(self._entries % 10 / 1000, self._reach, ["anywhere"]).start()
            elif self._ending == "sigterm":
                self.delay = 0.5  # So that steps are in hand when the pool notices the signal.
                os.kill(os.getpid(), signal.SIGTERM)
        self._reach(entry.kind)

    def clock(self) -> datetime:
        self._reach("clock")
        return super().clock()

    def _reach(self, point: str) -> None:
        if self._due and point == self._ending:
            os.kill(os.getpid(), signal.SIGKILL)


def _end_with_driver() -> None:
    os.read(0, 1)
    os._exit(1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR, format="%(process)d %(name)s %(message)s")
    # Programs leave the losers of races alone on purpose.
    logging.getLogger("asyncio").addFilter(lambda record: "never retrieved" not in record.getMessage())
    threading.Thread(target=_end_with_driver, daemon=True).start()
    # This clock is never set back, but so fast that it looks so to a transaction that has waited for a lock.
    vars(rate_limits)["_CLOCK_SECONDS"] = _LEASE
    Worker(*sys.argv[1:]).app.run(concurrency=10, lease=_LEASE)
