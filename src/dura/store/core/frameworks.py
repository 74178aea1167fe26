"""Connections of Django and SQLAlchemy. Neither is imported here: a program that has not loaded one has no connection of it."""

from __future__ import annotations

import sys
from typing import Any


def driver_connection(given: Any) -> Any:
    """The connection of the database driver that a framework wraps, or else what was given."""
    found = given
    if is_a(found, "sqlalchemy.orm", "Session") or is_a(found, "sqlalchemy.orm", "scoped_session"):
        found = found.connection()
    if is_a(found, "sqlalchemy.engine", "Connection"):
        if not found.in_transaction():
            found.begin()  # Otherwise its `commit` would do nothing.
        found = found.connection.driver_connection
    elif hasattr(found, "ensure_connection"):  # Django's, or the proxy for it.
        found.ensure_connection()
        found = found.connection
    return found


def is_a(value: object, module: str, name: str) -> bool:
    """`isinstance` that neither imports the class nor evaluates a lazy object."""
    return issubclass(type(value), getattr(sys.modules.get(module), name, ()))
