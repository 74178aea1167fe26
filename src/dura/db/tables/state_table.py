"""The key-value state: JSON values by namespace and key, which outlive every task and are never cleaned up."""

from collections.abc import Iterable

from dura.base.reserved_names import STATE_LOCK
from dura.db.connection import Connection
from dura.db.transaction import Transaction


def get(connection: Connection, namespace: str, key: str) -> str | None:
    """The value (JSON), or None if there is none."""
    row = connection.execute(
        "SELECT value FROM state WHERE namespace = ? AND key = ?", (namespace, key)
    ).fetchone()
    return None if row is None else row[0]


def has(connection: Connection, namespace: str) -> bool:
    """Whether the namespace has any key."""
    return (
        connection.execute("SELECT 1 FROM state WHERE namespace = ? LIMIT 1", (namespace,)).fetchone()
        is not None
    )


def items(connection: Connection, namespace: str) -> list[tuple[str, str]]:
    """All keys and values (JSON) of the namespace, by key."""
    return connection.execute(
        "SELECT key, value FROM state WHERE namespace = ? ORDER BY key", (namespace,)
    ).fetchall()


def lock_key(tx: Transaction, namespace: str, key: str | None = None) -> None:
    """Lock a key, which need not exist, against other writers. If `key` is None, lock the whole namespace."""
    tx.lock_name(f"{STATE_LOCK}{namespace}", shared=key is not None)
    if key is not None:
        tx.lock_name(f"{STATE_LOCK}{namespace}/{key}")


def put(tx: Transaction, namespace: str, pairs: Iterable[tuple[str, str]]) -> None:
    """Set keys to values (JSON), replacing what they had."""
    tx.executemany(
        "INSERT INTO state (namespace, key, value, updated_at) VALUES (?, ?, ?, ?) "
        "ON CONFLICT (namespace, key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at",
        ((namespace, key, value, tx.now) for key, value in pairs),
    )


def delete(tx: Transaction, namespace: str, key: str) -> bool:
    """Delete a key. Returns whether it existed."""
    return tx.changes("DELETE FROM state WHERE namespace = ? AND key = ?", (namespace, key)) > 0
