"""The random number of a worker pool, which names the pool's liveness lock and ends its workers' ids."""

import os
import re
from typing import Final

from dura.base.ids import new_id
from dura.base.system.processes.processes import process_presence

_DIGITS: Final = 6
"""Hexadecimal digits in a pool number. Two pools with the same number both count as alive until both end."""

_FORM: Final = re.compile(rf"(?:[a-z][0-9]{{1,10}}-)?[0-9a-f]{{{_DIGITS}}}")
"""Matches a pool number.

If the pool's lock is a file, the number begins with the kind of lock and the process id.
"""

_NUMBER: Final = re.compile(rf":[0-9]+:worker_[0-9]+~({_FORM.pattern})\Z")
"""Finds the pool's number in a worker's id. A program is unlikely to choose an id of this form."""


def new_pool_number() -> str:
    """A random number for a pool, in hexadecimal digits."""
    return new_id()[-_DIGITS:]


def is_pool_number(text: str) -> bool:
    """Whether a stored text is the number of a pool."""
    return _FORM.fullmatch(text) is not None


def lock_kind(number: str) -> str:
    """Return the letter for the kind of lock file in a pool number, or "" for a lock on Linux or a server."""
    return number[0] if "-" in number else ""


def pool_number(worker_id: str) -> str | None:
    """The number of the worker's pool; None if its id has none."""
    found = _NUMBER.search(worker_id)
    return None if found is None else found[1]


def presence_by_id(worker_id: str) -> str:
    """Return whether the worker's process exists, as a word, or `unknown` unless the id is `host:pid:thread`."""
    host, _, rest = worker_id.partition(":")
    pid = rest.partition(":")[0]
    return process_presence(host, int(pid)) if pid.isascii() and pid.isdigit() else "unknown"


def file_name(path: str) -> str:
    """Return a store's file name for the column `file`, with symbolic links resolved and letter case folded."""
    return ascii(os.path.basename(os.path.realpath(path)).casefold())
