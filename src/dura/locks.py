"""Locks that `with` releases wherever an interrupt comes. CONTRIBUTING.md has the rules for holding one.

Python 3.14 runs signal handlers after an `__enter__` written in C has returned, but before the `with` block protects the lock
(python/cpython#148874). It does not run them after an `__enter__` written in Python, so there the locks are wrapped in one.
"""

from __future__ import annotations

import sys
import threading
from operator import methodcaller
from typing import TYPE_CHECKING

__all__ = ["Lock", "RLock"]

if TYPE_CHECKING or sys.version_info < (3, 14):
    from threading import Lock, RLock
else:

    class Lock:
        """A `threading.Lock`."""

        # The lock's own methods: an interrupt could come at the start of an `__exit__` written in Python.
        __slots__ = ("__exit__", "acquire", "locked", "release")

        _new = threading.Lock

        # Signal handlers run after a call, but not after reading an attribute.
        _acquired = property(methodcaller("acquire"))

        def __init__(self) -> None:
            lock = self._new()
            self.__exit__, self.locked = lock.__exit__, lock.locked
            self.acquire, self.release = lock.acquire, lock.release

        def __enter__(self) -> bool:
            return self._acquired

    class RLock(Lock):
        """A `threading.RLock`."""

        __slots__ = ()

        _new = staticmethod(threading.RLock)
