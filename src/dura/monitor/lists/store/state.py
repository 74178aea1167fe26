"""The lists of the key-value state: its namespaces, the keys of one, and the keys that a search has found."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from dura.base.reserved_names import RESERVED, RESERVED_END
from dura.db.connection import Row
from dura.db.read_transaction import ReadTransaction
from dura.monitor.filter_sql import containing
from dura.monitor.format.cells import FAINT, cell
from dura.monitor.format.format_values import counted, json_line, stored_size
from dura.monitor.format.table import Column, Table, age, name
from dura.records import NamespaceRow, StateRow, Want
from dura.records.monitor.list_rows import MAX_NAMESPACES
from dura.store.queries.decode_rows import LIST_VALUE_LIMIT, distinct, moment_of, record, shortened

# --- reading ------------------------------------------------------------------------------------------------


_MAX_COUNTED_KEYS: Final = 10_000
"""Maximum number of keys of one namespace that are counted."""

_MAX_DATED_KEYS: Final = 2_000
"""Maximum number of keys, in all namespaces together, whose times are read. No index has these times."""


def namespaces(tx: ReadTransaction) -> tuple[NamespaceRow, ...]:
    """Return namespaces by name, the engine's own (`dura.…`) included, with the size and last write of each."""
    names = _names(tx)
    counts = tx.counts(
        "SELECT COUNT(*) FROM (SELECT 1 FROM state WHERE namespace = ? LIMIT ?) s",
        [(name, _MAX_COUNTED_KEYS) for name in names],
    )
    sizes = [(name, keys or 0) for name, keys in zip(names, counts, strict=True)]
    written = _last_writes(tx, sizes)
    return tuple(
        NamespaceRow(
            namespace=name, keys=keys, capped=keys in (0, _MAX_COUNTED_KEYS), updated_at=written.get(name)
        )
        for name, keys in sizes
    )


def keys(tx: ReadTransaction, namespace: str, limit: int, part: str | None = None) -> tuple[StateRow, ...]:
    """Return the keys of a namespace that contain `part`, in order, with their values."""
    has_part, values = containing("key", part)
    return _state_rows(
        tx,
        f"namespace = :namespace AND {has_part} ORDER BY key",
        values | {"namespace": namespace, "limit": limit},
    )


def find_keys(tx: ReadTransaction, part: str, limit: int) -> tuple[StateRow, ...]:
    """Return the keys that contain `part` in all namespaces but the engine's own, by namespace and key.

    If the search runs out of time or reaches the limit, keys that equal `part` are still found, through the
    index.
    """
    if "\0" in part:
        return ()  # PostgreSQL refuses text that contains a NUL character.
    has_part, values = containing("key", part)
    found: list[StateRow] = []
    for outside, edge in (("namespace < :edge", RESERVED), ("namespace >= :edge", RESERVED_END)):
        where = f"{outside} AND {has_part} ORDER BY namespace, key"
        found += _state_rows(tx, where, values | {"edge": edge, "limit": limit - len(found)})
    if tx.truncated or len(found) == limit:
        tx.restart_clock()
        rows = tx.rows_for_each(
            "SELECT namespace, key, substr(value, 1, ?) AS value, updated_at FROM state WHERE namespace = ? "
            "AND key = ?",
            [(LIST_VALUE_LIMIT + 1, name, part) for name in _names(tx) if not name.startswith(RESERVED)],
        )
        found = [*dict.fromkeys([*map(_state_row, rows), *found])][:limit]
    return tuple(sorted(found, key=lambda row: (row.namespace, row.key)))


def one_key(tx: ReadTransaction, namespace: str, key: str) -> StateRow | None:
    """Return one key with its full value; None if there is none."""
    row = tx.first(
        "SELECT namespace, key, value, updated_at FROM state WHERE namespace = ? AND key = ?",
        (namespace, key),
    )
    return record(StateRow, row) if row else None


def in_use(tx: ReadTransaction) -> tuple[str, ...]:
    """Return which of `events`, `state`, `audit` and `schedules` have entries, apart from the engine's own."""
    row = tx.first(
        """
        SELECT
            EXISTS (SELECT 1 FROM events WHERE event_name < :own)
                OR EXISTS (SELECT 1 FROM events WHERE event_name >= :end) AS events,
            EXISTS (SELECT 1 FROM state WHERE namespace < :own)
                OR EXISTS (SELECT 1 FROM state WHERE namespace >= :end) AS state,
            EXISTS (SELECT 1 FROM dura_audit) AS audit,
            EXISTS (SELECT 1 FROM dura_schedules) AS schedules
        """,
        {"own": RESERVED, "end": RESERVED_END},
    )
    return tuple(name for name in ("events", "state", "audit", "schedules") if row and row[name])


def _last_writes(tx: ReadTransaction, sizes: Sequence[tuple[str, int]]) -> dict[str, datetime | None]:
    """Return when each of the application's namespaces was last written, given their names and numbers of keys.

    The largest namespaces are left out if there are more than `_MAX_DATED_KEYS` keys.
    """
    chosen, left = [], _MAX_DATED_KEYS
    for namespace, size in sorted(sizes, key=lambda each: each[1]):
        if 0 < size <= left and size < _MAX_COUNTED_KEYS and not namespace.startswith(RESERVED):
            chosen.append((namespace,))
            left -= size
    rows = tx.rows_for_each(
        "SELECT namespace, MAX(updated_at) AS updated_at FROM state WHERE namespace = ? GROUP BY namespace",
        chosen,
    )
    return {row["namespace"]: moment_of(row["updated_at"]) for row in rows}


def _names(tx: ReadTransaction) -> list[str]:
    return distinct(tx, "namespace", "state WHERE namespace IS NOT NULL", tx.at_most(MAX_NAMESPACES))


def _state_rows(tx: ReadTransaction, where: str, values: dict[str, Any]) -> tuple[StateRow, ...]:
    rows = tx.rows(
        (
            f"SELECT namespace, key, substr(value, 1, :length) AS value, updated_at FROM state WHERE {where} "  # noqa: S608
            "LIMIT :limit"
        ),
        values | {"length": LIST_VALUE_LIMIT + 1},
    )
    return tuple(map(_state_row, rows))


def _state_row(row: Row) -> StateRow:
    return record(StateRow, row, value=shortened(row["value"]))


# --- showing ------------------------------------------------------------------------------------------------


NAMESPACES: Final[Table[NamespaceRow]] = Table(
    title="State",
    want=lambda *_: Want(namespaces=True),
    parts=("namespaces",),
    records=lambda snapshot: snapshot.namespaces,
    key=lambda row: row.namespace,
    empty="No state.",
    columns=(
        name("NAMESPACE", "namespace"),
        Column("KEYS", 5, lambda row, _: cell(counted(row.keys, row.capped)), right=True),
    ),
)


KEYS: Final[Table[StateRow]] = Table(
    title="Keys",
    parts=("state",),
    records=lambda snapshot: snapshot.state,
    key=lambda row: row.key,
    empty="No keys.",
    columns=(
        name("KEY", "key", 18, "bold"),
        Column("VALUE", 0, lambda row, _: cell(json_line(row.value))),
        Column("SIZE", 7, lambda row, _: cell(stored_size(row.value), FAINT), min_width=50, right=True),
        age("AGE", "updated_at", min_width=40),
    ),
)


FOUND_KEYS: Final[Table[StateRow]] = replace(
    KEYS,
    key=lambda row: f"{row.namespace}\0{row.key}",
    columns=(name("NAMESPACE", "namespace", 0, "cyan"), name("KEY", "key", 0, "bold"), *KEYS.without("KEY")),
)
