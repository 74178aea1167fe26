"""The audit log, which records which operator did what to which task, when and why.

Entries are written in the transaction of the action. An action on many targets (a bulk action) has one entry,
which each of its transactions updates. The entry therefore shows how far the action got, even after a crash.
The targets that it has changed are in `dura_audit_targets`.
"""

import json
from collections.abc import Sequence
from typing import Final

from dura.base.ids import new_id
from dura.base.runtime.lazy_dataclass import dataclass
from dura.db.transaction import Transaction
from dura.records import BulkAction

IS_INDEXED: Final = "length(target) <= 64"
"""The condition of the indexes on `target`. They cover the ids of tasks, and leave out names that may be too long."""

_WRITE: Final = """
    INSERT INTO dura_audit (entry_id, at, actor, action, target, run_id, before, after, reason, on_task)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
    ON CONFLICT (entry_id) DO UPDATE SET at = excluded.at, target = excluded.target, after = excluded.after
"""

_WRITE_BULK: Final = """
    INSERT INTO dura_audit (entry_id, at, actor, action, target, after, reason, ended, each,
                            on_task, total, changed, skipped, refused)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
    ON CONFLICT (entry_id) DO UPDATE SET
        at = excluded.at, actor = excluded.actor, action = excluded.action, target = excluded.target,
        after = excluded.after, reason = excluded.reason, ended = excluded.ended, each = excluded.each,
        total = excluded.total, changed = excluded.changed, skipped = excluded.skipped, refused = excluded.refused,
        original = NULL
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class Actor:
    """The operator who performs an action, and the reason. Calls by programs have neither, and are not audited."""

    actor: str | None = None
    reason: str | None = None
    bulk: BulkAction | None = None
    """The bulk action that this is a part of."""


def record(
    tx: Transaction, by: Actor, action: str, target: str, *, run_id: str | None = None,
    before: str | None = None, after: str | None = None, entry_id: str | None = None, on_task: bool = False,
) -> None:  # fmt: skip
    """Write an entry, if there is an actor. For a part of a bulk action, update the one entry of the action.

    Args:
        tx: The action's transaction.
        by: Who and why.
        action: For example `cancel`.
        target: The task's id, the event's name, the namespace and key, or what was cleaned up.
        run_id: The run that was acted upon.
        before: Its state before.
        after: Its state now.
        entry_id: The entry to update, if the action takes several transactions.
        on_task: Whether the target is a task, and `before` and `after` are words about it rather than stored values.
    """
    if by.bulk is not None:
        record_bulk(tx, by.bulk, action, [target], each=after if on_task else None, on_task=on_task)
    elif by.actor is not None:
        texts = map(_storable, (by.actor, action, target, run_id, before, after, by.reason))
        tx.execute(_WRITE, (entry_id or new_id(), tx.now, *texts, int(on_task)))


def record_bulk(
    tx: Transaction, bulk: BulkAction, action: str, targets: Sequence[str] = (), *,
    each: str | None = None, ended: str | None = None, on_task: bool = True,
) -> None:  # fmt: skip
    """Write the one entry of a bulk action.

    Args:
        tx: The transaction of its latest part.
        bulk: Who, why, and how far it was before this transaction.
        action: For example `cancel`.
        targets: The targets that this transaction has changed.
        each: The state of each target now.
        ended: `done`, `stopped`, or what went wrong; None while it goes on.
        on_task: Whether the targets are tasks. The first write of the entry decides that.
    """
    changed = bulk.changed + len(targets)
    counts = [f"changed {changed} of {bulk.total}"]
    if bulk.skipped:
        counts.append(f"skipped {bulk.skipped}")
    if bulk.refused:
        counts.append(f"refused {bulk.refused}")
    if ended != "done":
        counts.append(ended or "not finished")
    texts = map(_storable, (bulk.actor, action, bulk.about, ", ".join(counts), bulk.reason, ended, each))
    numbers = (int(on_task), bulk.total, changed, bulk.skipped, bulk.refused)
    tx.execute(_WRITE_BULK, (bulk.entry, tx.now, *texts, *numbers))
    tx.execute(
        "INSERT INTO dura_audit_targets (entry_id, target) SELECT ?, value FROM json_each(?)",
        (bulk.entry, json.dumps([_storable(target) for target in targets])),
    )


def _storable(text: str | None) -> str | None:
    """Replace NULs and lone surrogates, which a database refuses. A file's name or an argument may have them."""
    if text is None or (text.isascii() and "\0" not in text):
        return text
    return text.replace("\0", "\ufffd").encode("utf-16", "surrogatepass").decode("utf-16", "replace")
