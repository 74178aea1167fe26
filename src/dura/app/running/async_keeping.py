"""Storing the outcome of one step of an async function."""

from __future__ import annotations

from dura.app.running.store import RunStore
from dura.records.outcomes import Entry, Stored
from dura.workers.async_runs import Call


async def keep(store: RunStore, call: Call, entry: Entry) -> Stored:
    """`RunStore.keep`, without blocking the event loop."""
    return await call(store.keep, *entry)  # type: ignore[no-any-return]
