"""The statements that a session has prepared. Parsing and planning take the server longer than executing most of them.

A plan that was made for a small index may read all of it, and the server keeps the plan until it next analyses the table. So a session
begins anew after a number of statements.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import Final

from dura.store.postgres.binding import Bound

STALE: Final = ("26000", "0A000")
"""The codes for a statement that the application has deallocated, and for one whose columns an upgrade has changed."""

_USES_BEFORE: Final = 2
"""How often a statement is sent as text before it is prepared."""

_LIFETIME: Final = 5_000
"""Statements after which a session drops those that it has prepared."""

_MOST_PREPARED: Final = 200

_MOST_PARAMETERS: Final = 20
"""A statement with more is an insert of many rows, whose text depends on their number."""

_Key = tuple[bytes, tuple[int, ...]]


class Prepared:
    """Names the statements that one session executes again and again."""

    def __init__(self) -> None:
        self._names: dict[_Key, bytes] = {}
        self._uses: Counter[_Key] = Counter()
        self._executed = 0

    def has_expired(self) -> bool:
        """Whether it is time for new plans."""
        return self._executed >= _LIFETIME

    def name_of(self, statement: Bound) -> tuple[bytes | None, bool]:
        """The name by which to execute a statement, if any, and whether the caller has to prepare it first."""
        text, _, types = statement
        key = text, types
        self._executed += 1
        if (name := self._names.get(key)) is not None:
            return name, False
        has_plan = types or text.lstrip().startswith(b"SELECT")
        if not has_plan or len(types) > _MOST_PARAMETERS or len(self._names) >= _MOST_PREPARED:
            return None, False
        if self._uses[key] < _USES_BEFORE:
            self._uses[key] += 1
            return None, False
        name = self._names[key] = b"dura_" + os.urandom(8).hex().encode()
        return name, True

    def forget(self, statement: Bound) -> None:
        """Note that the server has not prepared a statement after all."""
        text, _, types = statement
        del self._names[text, types]
