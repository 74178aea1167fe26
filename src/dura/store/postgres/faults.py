"""Translates the server's errors into errors that name the store and say what to do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from dura.errors import (
    UNREADABLE,
    CommitUnknown,
    DamagedValue,
    EngineError,
    NotStorable,
    StoreBusy,
    StoreError,
    StoreNotFound,
    from_callers_code,
)
from dura.store.damage import unreadable
from dura.store.marks import Mark
from dura.store.schema_version import too_new


class Conflict(StoreBusy):
    """Another transaction was in the way. Nothing was written, and the call can be repeated."""


class Unreachable(StoreBusy):
    """There is no connection to a server that accepts writes. Nothing was written, and the call can be repeated."""


class StatementCancelledError(StoreError):
    """A statement took longer than `statement_timeout`, or somebody has cancelled it."""


def server_error(path: str, code: str, message: str) -> EngineError:
    """The error for a statement that the server has refused. `code` is the SQLSTATE."""
    # A serialization failure, a deadlock, a lock timeout, or a key that another transaction has inserted first.
    if code in ("40001", "40P01", "55P03", "23505"):
        return Conflict(
            f"{path} is locked: another transaction was in the way ({message}). Nothing was written. Try again; if it stays locked, "
            "look in pg_stat_activity for a transaction that stays open, or waits for a replica.",
            path=path,
        )
    if code == "25006":
        return unreachable(path, "it only accepts reads")
    if code == "DU001":
        return too_new(path, int(message))
    if code == "DU002":
        return Mark.parse(message).refusal(path)
    if code == "54000":
        return NotStorable(
            f"a name or key is too long for PostgreSQL ({message}). Keep them below 2,000 bytes."
        )
    if code in ("3F000", "42P01"):
        return StoreNotFound(
            f"{path}: the store is not there any more ({message}). Nothing was written.", path=path
        )
    if code.startswith("23"):
        return DamagedValue(
            f"{path} contains an invalid value ({message}). `dura check` says where. Nothing was written.",
            path=path,
        )
    advice = {
        "42501": "Grant the permission, or connect as another user",
        "53200": "If one transaction uses thousands of events or keys, divide it, or raise max_locks_per_transaction",
    }.get(code, "The server's log says more")
    return (StatementCancelledError if code == "57014" else StoreError)(
        f"{path}: the server has refused a statement ({code}: {message}). Nothing was written. {advice}.",
        path=path,
    )


@contextmanager
def reporting_damage(path: str) -> Iterator[None]:
    """Raise `DamagedValue` if a stored value cannot be read inside the block."""
    try:
        yield
    except UNREADABLE as error:
        if isinstance(error, EngineError) or from_callers_code(error):
            raise
        raise unreadable(error, path) from error


def check_indexable(name: str, what: str) -> None:
    """Refuse a name that the server would refuse in an index, perhaps only in a later write."""
    if "\0" in name or len(name.encode()) > 2000:
        raise NotStorable(
            f"on PostgreSQL, {what} must have at most 2,000 bytes and no NUL character: {name[:40]!r}"
        )


def unreachable(path: str, why: str) -> Unreachable:
    """The error for a connection that cannot be made, or that broke before a commit was sent."""
    advice = "the password, in PGPASSWORD or ~/.pgpass" if "password" in why else "that the server runs"
    return Unreachable(
        f"{path}: the server cannot be used ({' '.join(why.split())}). Nothing was written. Check the address, and {advice}.",
        path=path,
        disconnected=True,
    )


def commit_unknown(path: str, why: str) -> CommitUnknown:
    """The error for a connection that broke after a commit was sent."""
    return CommitUnknown(
        f"{path}: the connection broke during a commit ({' '.join(why.split())}). Whether the change was kept is unknown: "
        "read it back before repeating the call.",
        path=path,
        disconnected=True,
    )
