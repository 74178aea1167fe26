"""Reads the audit log with plain SQL."""

from typing import Any

from support.stores.stores import Address, rows

SINGLE = ("at", "actor", "action", "target", "run_id", "before", "after", "reason")
BULK = (*SINGLE, "total", "changed", "skipped", "refused", "ended", "each")


def audit_by_key(path: Address) -> dict[str, dict[str, Any]]:
    """The entries by their ids, oldest first, with the keys that `dura audit --json` shows."""
    found = {}
    sql = f"SELECT entry_id, on_task, {', '.join(BULK)} FROM dura_audit ORDER BY entry_id"
    for key, on_task, *values in rows(path, sql):
        entry = dict(zip(BULK, values, strict=True))
        found[key] = {name: entry[name] for name in (SINGLE if entry["total"] is None else BULK)}
        found[key] |= {"on_task": True} if on_task else {}
    return found


def audit_entries(path: Address) -> list[dict[str, Any]]:
    """The entries, oldest first."""
    return list(audit_by_key(path).values())
