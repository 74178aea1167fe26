"""Single facts about the store as a whole, such as the progress of a periodic job, in the table `dura_meta`."""

from dura.db.connection import Connection
from dura.db.transaction import Transaction


def get(connection: Connection, key: str) -> str | None:
    """Return the value (JSON), or None if there is none."""
    row = connection.execute("SELECT value FROM dura_meta WHERE key = ?", (key,)).fetchone()
    return None if row is None else row[0]


def put(tx: Transaction, key: str, value: str) -> None:
    """Set a key to a value (JSON)."""
    tx.execute(
        "INSERT INTO dura_meta (key, value, updated_at) VALUES (?, ?, ?) "
        "ON CONFLICT (key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at",
        (key, value, tx.now),
    )


def delete(tx: Transaction, key: str) -> None:
    """Delete a key, if it exists."""
    tx.execute("DELETE FROM dura_meta WHERE key = ?", (key,))
