# mypy: disable-error-code="import-untyped"
"""The system checks that `manage.py check` runs on the store of a backend."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from dura.contrib.django.store import address_of, check_arguments, database_of, uses_scratch

_DEFAULT_ISOLATION: Final = re.compile(r"(?i)default[_-]transaction[_-]isolation=(serializable|repeatable)")


def check_store(options: dict[str, Any]) -> Iterator[Any]:
    """Report settings that do not work, or that are unsafe when workers share a SQLite file."""
    try:
        alias = database_of(options)
        check_arguments(options)
        if alias is None or uses_scratch(options):
            return
        address_of(options)
    except ImproperlyConfigured as error:
        yield checks.Error(str(error), id="dura.E001")
        return
    if alias != DEFAULT_DB_ALIAS and connections.settings[DEFAULT_DB_ALIAS]["NAME"]:
        yield checks.Info(
            f'Tasks are kept in the database "{alias}", so a rollback on "default" does not remove them, and '
            'a worker may '
            "start one before the commit.",
            hint=(
                'Call enqueue in transaction.on_commit, and add "dura.I001" to SILENCED_SYSTEM_CHECKS.'
            ), id="dura.I001",
        )  # fmt: skip
    connection = connections[alias]
    check = _check_file if connection.vendor == "sqlite" else _check_server
    yield from check(connection, f'DATABASES["{alias}"]["OPTIONS"]')


def _check_file(connection: Any, where: str) -> Iterator[Any]:
    given = connection.settings_dict["OPTIONS"]
    if str(given.get("transaction_mode")).upper() not in ("IMMEDIATE", "EXCLUSIVE"):
        yield checks.Warning(
            "A transaction that reads before it writes fails if a dura worker writes between that read "
            "and that write.",
            hint=f'Add "transaction_mode": "IMMEDIATE" to {where}.', id="dura.W001",
        )  # fmt: skip


def _check_server(connection: Any, where: str) -> Iterator[Any]:
    given = connection.settings_dict["OPTIONS"]
    if "isolation_level" in given:
        can_join = given["isolation_level"] == connection.Database.IsolationLevel.READ_COMMITTED
    else:
        can_join = not _DEFAULT_ISOLATION.search(given.get("options") or "")
    if not can_join:
        # Without ATOMIC_REQUESTS, the project may well enqueue only outside of transactions.
        kind, name = (
            (checks.Warning, "W003") if connection.settings_dict["ATOMIC_REQUESTS"] else (checks.Info, "I002")
        )
        yield kind(
            "enqueue fails inside atomic(), since dura can only join a transaction that is READ COMMITTED.",
            hint=f"Remove the isolation level from {where}. Or call enqueue in transaction.on_commit, "
            f'and add "dura.{name}" to SILENCED_SYSTEM_CHECKS.', id=f"dura.{name}",
        )  # fmt: skip
