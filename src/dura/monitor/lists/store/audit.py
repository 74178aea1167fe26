"""The audit log, which records the actions of operators."""

import json
from contextlib import closing, suppress
from typing import Final

from dura.base.clock import from_text
from dura.base.ids import SHORT_ID_LENGTH, pasted_id
from dura.base.reserved_names import AUDIT_NAMESPACE
from dura.base.text.case_folding import contains
from dura.base.text.display import folded, printable
from dura.db.connection import Row
from dura.db.read_transaction import OutOfTimeError, ReadTransaction
from dura.errors import InvalidValue
from dura.monitor.filter_sql import matches
from dura.monitor.format.cells import FAINT, Cell, cell
from dura.monitor.format.format_values import at
from dura.monitor.format.table import CellContext, Column, Table, latest_first, text
from dura.monitor.format.task_labels import Labels, task_cell
from dura.records import ON_TASKS, AuditPage, AuditQuery, AuditRow, Condition, StateRow, TaskAction, Want
from dura.store.operators.audit_log import IS_INDEXED
from dura.store.queries.decode_rows import record, shortened

# --- reading ------------------------------------------------------------------------------------------------


_AUDIT_FIELDS: Final = ("actor", "action", "target", "text")

_ENTRY_KEYS: Final = ("at", "actor", "action", "target", "run_id", "before", "after", "reason")
_BULK_KEYS: Final = (*_ENTRY_KEYS, "total", "changed", "skipped", "refused", "ended", "each")
"""The columns that the JSON of an audit entry has, for an action on one target and for a bulk action."""

_AUDIT_COLUMNS: Final = f"entry_id AS key, {', '.join(_BULK_KEYS)}, on_task, original"


def audit(tx: ReadTransaction, limit: int) -> tuple[StateRow, ...]:
    """Return audit entries as rows of the state, the latest first."""
    rows = tx.rows(f"SELECT {_AUDIT_COLUMNS} FROM dura_audit ORDER BY entry_id DESC LIMIT ?", (limit,))  # noqa: S608 - a constant
    return tuple(
        StateRow(namespace=AUDIT_NAMESPACE, key=entry.key, value=entry.value, updated_at=entry.at)
        for entry in map(_audit_row, rows)
    )


def audit_page(tx: ReadTransaction, query: AuditQuery, labels: Labels) -> AuditPage:
    """Return a page of audit entries; a search that runs out of time ends there, and the next page continues.

    Raises:
        InvalidValue: The query has a field that audit entries do not have.
    """
    conditions = [
        *(
            Condition(field=field, values=(value,))
            for field in _AUDIT_FIELDS
            if (value := getattr(query, field)) is not None
        ),
        *query.where,
    ]
    for condition in conditions:
        if condition.field not in _AUDIT_FIELDS:
            raise InvalidValue(f"the audit has no field {condition.field!r} to filter by")
    limit = max(query.limit, 1)
    entries: list[AuditRow] = []
    next_page = query.after
    rows = tx.stream(
        f"SELECT {_AUDIT_COLUMNS} FROM dura_audit WHERE entry_id < ? ORDER BY entry_id DESC",  # noqa: S608 - a constant
        (query.after or chr(0x10FFFF),),
    )
    with closing(rows):
        try:
            for row in rows:
                entry = _audit_row(row)
                if all(
                    (_matches(tx, entry, each) or (each in query.where and _names_target(tx, entry, each)))
                    != each.negated
                    for each in conditions
                ):
                    if len(entries) == limit:
                        break
                    entries.append(entry)
                next_page = entry.key
            else:
                next_page = None
        except OutOfTimeError:
            pass
    # The search may have used up the time limit, but the entries still need their tasks' details.
    with tx.completely():
        return AuditPage(query=query, entries=labels.named(tx, entries), next_page=next_page)


def _audit_row(row: Row) -> AuditRow:
    entry = {key: row[key] for key in (_ENTRY_KEYS if row["total"] is None else _BULK_KEYS)}
    if row["on_task"]:
        entry["on_task"] = True
    value = json.dumps(entry, default=str) if row["original"] is None else row["original"]
    return record(
        AuditRow, row, value=shortened(value), on_task=bool(row["on_task"]) or row["action"] in ON_TASKS
    )


def _matches(tx: ReadTransaction, entry: AuditRow, condition: Condition) -> bool:
    texts = {
        "actor": [entry.actor],
        "action": [entry.action],
        "target": [entry.target, entry.run_id or ""],
        "text": [" ".join(part for part in (entry.reason, entry.before, entry.after) if part)],
    }[condition.field]
    if condition.field == "target" and entry.total is not None:
        texts += _changed_targets(tx, entry.key)
    parts = set(condition.values)
    if condition.field == "target":
        parts |= {part for part in map(pasted_id, parts) if len(part) >= SHORT_ID_LENGTH}
    return any(contains(text, part, wildcard=True) for text in texts for part in parts)


def _names_target(tx: ReadTransaction, entry: AuditRow, condition: Condition) -> bool:
    """Whether a free-text filter condition matches a target of this audit entry.

    A target that is a task is matched in the same way as in the task list.
    """
    if condition.field != "text":
        return False
    targets = [entry.target] if entry.total is None else _changed_targets(tx, entry.key)
    if not entry.on_task:
        return any(contains(target, part, wildcard=True) for target in targets for part in condition.values)
    matching, values = matches(tx, [Condition(field="text", values=condition.values)])
    with tx.completely():
        found = tx.first(
            (
                "SELECT 1 FROM json_each(:ids) pick CROSS JOIN tasks t ON t.task_id = pick.value WHERE "  # noqa: S608
                f"{matching} LIMIT 1"
            ),
            values | {"ids": json.dumps([each for each in targets if each.isprintable()])},
        )
    return found is not None


def _changed_targets(tx: ReadTransaction, entry: str) -> list[str]:
    """Return the targets, such as task ids, that the bulk action with this audit key changed."""
    # Read all targets even if time is up. The next page begins after this entry, so it is not checked again.
    with tx.completely():
        rows = tx.rows("SELECT target FROM dura_audit_targets WHERE entry_id = ?", (entry,))
    return [str(row["target"]) for row in rows]


_MAX_ACTIONS: Final = 20

_ACTIONS: Final = f"""
    SELECT at, action, actor, COALESCE(reason, '') AS reason FROM dura_audit WHERE entry_id IN (
        SELECT entry_id FROM dura_audit WHERE target = :task AND {IS_INDEXED}
        UNION ALL SELECT entry_id FROM dura_audit_targets WHERE target = :task AND {IS_INDEXED})
    ORDER BY entry_id DESC LIMIT {_MAX_ACTIONS}
"""  # noqa: S608 - constants


def task_actions(tx: ReadTransaction, task_id: str) -> tuple[TaskAction, ...]:
    """Return the latest actions on a task, oldest first, including those on many tasks at once."""
    return tuple(record(TaskAction, row) for row in reversed(tx.rows(_ACTIONS, {"task": task_id})))


# --- showing ------------------------------------------------------------------------------------------------


_ACTION_STYLES: Final = {
    "emit": "cyan", "requeue": "yellow", "cancel": "red", "wake": "magenta", "extend": "blue",
    "set": "yellow", "delete": "red", "cleanup": "red", "release": "yellow", "pause": "yellow", "resume": "green",
    "acknowledge": "green", "spawn": "cyan", "rerun": "cyan", "stack": "blue", "set-result": "yellow",
    "reschedule": "magenta",
}  # fmt: skip
"""The colour of each action. Actions that are missing here have the default colour."""


def _action(entry: AuditRow, _: CellContext) -> Cell:
    action = entry.action.removesuffix("-schedule")
    return cell(printable(action), _ACTION_STYLES.get(action, ""))


def _target(entry: AuditRow, context: CellContext) -> Cell:
    if entry.name and not context.full_ids:
        named = task_cell(entry)
        # A table cuts a cell's last piece in the middle. With an empty last piece, a narrow column drops the
        # id and keeps the name.
        return (*named, (f" {context.id(entry.target)}", FAINT), ("", ""))
    if entry.task_id is not None:
        return cell(f"task {context.id(entry.target)}")
    if entry.action.endswith("-schedule"):
        return cell(f"schedule {printable(entry.target)}")
    if entry.total is not None:
        # The empty last piece makes a narrow column cut the end, which keeps the count at the start.
        return ((printable(entry.target), ""), ("", ""))
    kind = "queue " if entry.action in ("pause", "resume") else ""
    return cell(f"{kind}{printable(entry.target)}")


def _change(entry: AuditRow, context: CellContext) -> Cell:
    if entry.action == "extend" and entry.after and not context.full_ids:
        with suppress(ValueError, OverflowError):  # A value that is not a time is shown as stored.
            return cell(f"until {at(from_text(entry.after), context.now)}")
    if entry.before is None:
        return cell(printable(entry.after or ""), FAINT)
    before = folded(entry.before) if entry.action == "answer" else printable(entry.before)
    return cell(f"{before} → {printable(str(entry.after))}")


AUDIT: Final[Table[AuditRow]] = Table(
    title="Audit",
    want=lambda limit, where: Want(audit_query=AuditQuery(where=where, limit=limit)),
    parts=("audit_page",),
    records=lambda snapshot: snapshot.audit_page.entries if snapshot.audit_page else (),
    key=lambda row: row.key,
    empty="No operator has acted on this store.",
    columns=(
        Column(
            "AT",
            11,
            lambda row, context: cell(at(row.at, context.now), FAINT),
            zoned=True,
            sort="age",
            sort_key=lambda row: latest_first(row.at),
        ),
        Column("ACTION", 11, _action, sort="action", sort_key="action"),
        Column("TARGET", 0, _target, middle=True, sort="target", sort_key="target"),
        Column("CHANGE", 0, _change, min_width=70),
        text("ACTOR", "actor", 0, min_width=60, sort="actor"),
        text("REASON", "reason", 0, FAINT, min_width=100, always_printed=True, sort="reason"),
    ),
)
