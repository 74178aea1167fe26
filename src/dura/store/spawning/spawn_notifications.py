"""Spawns notices: tasks that report that another task has failed permanently or asks a question.

A notice is spawned in the same transaction as the failure or question. A "rule" says which notice task to
spawn for a task name. The rules are kept in the store, since a task can fail in a process that does not have
its code, for example after too many crashes. A notice is spawned by name, so the worker that first runs it
fills in its limit and its deadline.
"""

import json
from typing import Any, Final, Literal

from dura.base.ids import new_id
from dura.base.log import logger_of, without_secrets
from dura.base.reserved_names import NOTICE_OF
from dura.db.tables.catalog import MAX_KEY_BYTES
from dura.db.transaction import Transaction
from dura.store.queries.engine_queries import readable
from dura.store.spawning.insert_tasks import insert_for_callers
from dura.store.spawning.new_task import NewTask
from dura.store.steps.failure_reasons import step_in
from dura.values.stored_json import decode

logger = logger_of("dura.app")

type NoticeKind = Literal["failure", "question"]

_RULE: Final = {"name": str, "parameter": str, "queue": str, "priority": int}


def report_failure(tx: Transaction, task_id: str, name: str, reason: str) -> None:
    """Spawn the notice task that reports a task's failure with `reason` (JSON), if one is configured."""
    if rule := _rule(tx, name, "failure"):
        why = _object(reason)
        text = decode(reason) if reason.startswith('"') else reason  # `fail_run` takes any JSON value.
        facts = {"error": why.get("type"), "message": why.get("message", text), "step": step_in(why)}
        _spawn(tx, rule, task_id, "failure", {key: str(each) for key, each in facts.items() if each})


def report_question(tx: Transaction, task_id: str, name: str, step: str, question: str) -> bool:
    """Spawn the notice task that reports a task's `question` (JSON). Return False if none is configured."""
    if rule := _rule(tx, name, "question"):
        asked = _object(question)
        details = asked["details"]
        if "doubted_call" in asked:
            # The text has the errors too. A notice hides their secrets there, but would not in its details.
            details = {"began_at": asked["doubted_call"]}
        facts = {"step": step, "message": asked["question"], "details": details, "to": asked["to"]}
        _spawn(tx, rule, task_id, "question", facts)
    return rule is not None


def _rule(tx: Transaction, name: str, kind: NoticeKind) -> dict[str, Any] | None:
    row = tx.execute("SELECT notices FROM dura_definitions WHERE task_name = ?", (name,)).fetchone()
    rule = _object(row and row[0]).get(kind)
    is_whole = isinstance(rule, dict) and all(type(rule.get(key)) is each for key, each in _RULE.items())
    return rule if is_whole else None


def _spawn(
    tx: Transaction, rule: dict[str, Any], task_id: str, kind: NoticeKind, facts: dict[str, Any]
) -> None:
    name, queue, parent_id, meta, notice_of = tx.execute(
        "SELECT task_name, queue, parent_id, meta, notice_of FROM tasks WHERE task_id = ?", (task_id,)
    ).fetchone()
    if notice_of is not None:
        return
    if refusal := _refusal(tx, rule):
        logger.error(
            "%s: task %s should cause a notification of kind `%s`, but the notification task cannot be "
            "spawned: %s",
            name,
            task_id,
            kind,
            refusal,
        )
        return
    if "message" in facts:
        # The log has the error's class before its text, and a class such as `TokenError` marks a secret.
        label = f"{facts.get('error', kind)}: "
        facts = facts | {"message": without_secrets(label + facts["message"]).removeprefix(label)}
    notice = {"kind": kind, "task_id": task_id, "name": name, "queue": queue, "parent_id": parent_id}
    new = NewTask(
        task_id=new_id(),
        last_attempt_run=new_id(),
        task_name=rule["name"],
        params=json.dumps({rule["parameter"]: notice | facts}),
        idempotency_key=None,
        retry_strategy=None,
        max_attempts=None,
        queue=rule["queue"],
        steps=None,
        max_reclaims=None,
        undoes=0,
        by_name=1,
        priority=rule["priority"],
        meta=json.dumps(_object(meta) | {NOTICE_OF: task_id}),
    )
    insert_for_callers(tx, [[new]])


def _refusal(tx: Transaction, rule: dict[str, Any]) -> str | None:
    """Return why the database would reject the notice task, or None.

    This is checked beforehand because the rejection would come at the commit, and fail the whole transaction.
    """
    names = (rule["name"] + rule["queue"]).encode(errors="replace")
    if tx.is_remote and (b"\0" in names or len(names) > MAX_KEY_BYTES):
        return (
            f"on PostgreSQL, the name and queue of the task {rule['name'][:40]!r} must together have at most "
            f"{MAX_KEY_BYTES:,} bytes and no NUL character. Rename it or its queue."
        )
    if not -(2**63) <= rule["priority"] < 2**63:
        return (
            "the stored priority of the notification task is out of range. Restart a worker to register "
            "that task again."
        )
    return None


def _object(text: str | None) -> dict[str, Any]:
    """Decode a stored JSON object, or return {} if it is damaged. Damage must not keep a task from ending."""
    found = readable(text)
    return found if isinstance(found, dict) else {}
