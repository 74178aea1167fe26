"""Ids: 32 hexadecimal digits that sort by the time at which they were made.

So an insert changes the pages at the end of a table and its indexes, which are in memory. The layout is that of UUID version 7 (RFC
9562): 48 bits of milliseconds, a counter for ids of the same millisecond, then random bits. Short forms show the last digits.
"""

from __future__ import annotations

import os
import random
import re
import time
from datetime import UTC, datetime, timedelta
from typing import Final

from dura.locks import Lock

_VERSION_7: Final = 0x7 << 76 | 0x2 << 62

_OF_VERSION_7: Final = re.compile(r"[0-9a-f]{12}7[0-9a-f]{19}")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

_lock = Lock()
_last = 0
_random = random.Random()
"""Seeded once per process: asking the system each time takes as long as inserting a row."""


def new_id() -> str:
    """A new id, greater than all that this process has made, even if the clock was set back."""
    return new_ids(1)[0]


def new_ids(count: int) -> list[str]:
    """New ids, in order."""
    global _last
    ticks = time.time_ns() // 1_000_000 << 12
    with _lock:
        first = max(ticks, _last + 1)
        _last = first + count - 1
    return [
        (each >> 12 << 80 | _VERSION_7 | (each & 0xFFF) << 64 | _random.getrandbits(62)).to_bytes(16).hex()
        for each in range(first, first + count)
    ]


def made_at(made: str) -> datetime | None:
    """When an id was made, to the millisecond; None for an id of another kind."""
    if not _OF_VERSION_7.fullmatch(made):
        return None
    try:
        return _EPOCH + timedelta(milliseconds=int(made[:12], 16))
    except OverflowError:
        return None


def _begin_anew() -> None:
    """In a forked child: a thread that does not exist here may hold the lock, and the parent has the same random numbers."""
    global _lock
    _lock = Lock()
    _random.seed()


os.register_at_fork(after_in_child=_begin_anew)
