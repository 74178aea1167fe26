"""Decides which statements a session prepares. For most, parsing and planning cost more than executing.

A plan that was made while an index was small may read the whole index, and the server keeps that plan until
it next analyses the table. A session therefore drops its prepared statements after `_LIFETIME` executions.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import Final

from dura.db.postgres.binding import Bound

STALE: Final = ("26000", "0A000")
"""The SQLSTATEs of a prepared statement that the application deallocated, or whose columns an upgrade changed."""

_USES_BEFORE: Final = 2
"""How often a statement is sent as text before it is prepared."""

_LIFETIME: Final = 5_000
"""Number of executed statements after which a session drops its prepared statements."""

_MAX_PREPARED_STATEMENTS: Final = 200

_MAX_PARAMETERS: Final = 20
"""Maximum parameters of a prepared statement. One with more is a multi-row insert, whose text varies."""

_Key = tuple[bytes, tuple[int, ...]]


class Prepared:
    """The prepared statements of one session, and the use counts that decide what to prepare next."""

    def __init__(self) -> None:
        self._names: dict[_Key, bytes] = {}
        self._uses: Counter[_Key] = Counter()
        self._executed = 0

    def has_expired(self) -> bool:
        """Whether the session should drop its prepared statements, so that the server plans them again."""
        return self._executed >= _LIFETIME

    def name_of(self, statement: Bound) -> tuple[bytes | None, bool]:
        """Count one use of a statement, and return its prepared name and whether it must be prepared first.

        The name is None if the statement should be sent unprepared.
        """
        text, _, types = statement
        key = text, types
        self._executed += 1
        if (name := self._names.get(key)) is not None:
            return name, False
        has_plan = types or text.lstrip().startswith(b"SELECT")
        if not has_plan or len(types) > _MAX_PARAMETERS or len(self._names) >= _MAX_PREPARED_STATEMENTS:
            return None, False
        if self._uses[key] < _USES_BEFORE:
            self._uses[key] += 1
            return None, False
        name = self._names[key] = b"dura_" + os.urandom(8).hex().encode()
        return name, True

    def forget(self, statement: Bound) -> None:
        """Forget the name of a statement that the server failed to prepare."""
        text, _, types = statement
        del self._names[text, types]
