"""Lists and answers the questions that tasks ask people.

A question is stored in its step's row of `waits`. The answer is an event that only `answer` can emit,
unless the question is whether to resume or undo (see `undo_answer`).
"""

import json
from collections.abc import Sequence
from typing import Any, Final

from dura.base.log import logger_of
from dura.base.reserved_names import ANSWER, UNDO_QUESTION
from dura.base.states import OutcomeKind, State
from dura.db.connection import Connection
from dura.db.statement import with_fragments
from dura.db.transaction import Transaction
from dura.errors import UNREADABLE, ActionRefused, AlreadyAnswered, InvalidValue, TaskNotFound, raised_by_dura
from dura.records import OpenQuestion
from dura.store.operators.audit_log import Actor, record
from dura.store.queries.engine_queries import readable
from dura.store.waits.events import emit
from dura.store.waits.question_json import checksum, checksum_of_content
from dura.values.parse_typed_input import fit_answer
from dura.values.stored_json import decode, encode, without_notes
lazy from dura.store.undo import undo_answer

logger = logger_of("dura")

_QUESTIONS: Final = """
    SELECT w.task_id, t.task_name, w.step_name, w.question, w.asked_at, w.timeout_at, w.event_name,
        w.unreached, w.answer_form, w.run_id
    FROM waits w JOIN tasks t ON t.task_id = w.task_id
"""


def open_questions(connection: Connection, task_id: str | None, now: str) -> list[OpenQuestion]:
    """Return a task's questions that can still be answered, oldest first. If `task_id` is None, return all."""
    of_task = "w.task_id = :task"
    of_all = "w.event_name >= :answer AND w.event_name < :end"
    rows = connection.execute(
        f"""
        {_QUESTIONS} WHERE {of_all if task_id is None else of_task} AND w.question IS NOT NULL
        AND (w.timeout_at IS NULL OR w.timeout_at >= :now)
        AND NOT EXISTS (SELECT 1 FROM events e WHERE e.event_name = w.event_name) ORDER BY w.event_name
        """,  # noqa: S608 - constants
        {"task": task_id, "answer": ANSWER, "end": ANSWER + chr(0x10FFFF), "now": now},
    )
    found = []
    for row in rows:
        try:
            found.append(_question(row))
        except raised_by_dura(*UNREADABLE):
            if task_id is not None:
                raise
            logger.warning("the question of task %s is damaged, and is not listed. Run `dura check`.", row[0])
    return found


def _question(row: tuple[Any, ...]) -> OpenQuestion:
    task_id, task_name, step, document, asked_at, expires_at, event, _, constrained_form, _ = row
    asked = decode(document)
    form = readable(constrained_form) or asked["form"]
    return OpenQuestion(
        task_id=task_id, task_name=task_name, step=step, question=asked["question"], details=asked["details"],
        form=form, to=asked["to"], asked_at=asked_at, expires_at=expires_at, event_name=event,
    )  # fmt: skip


def answer(
    tx: Transaction,
    task_id: str,
    step: str | None,
    value: Any,
    by: Actor,
    seen_event: str | None,
    classes: str | None = None,
    allow: Sequence[str] = (),
) -> None:
    """Answer a question, and wake its task.

    Args:
        tx: The write transaction.
        task_id: The task's id.
        step: The name of the step that asks, or None if the task asks only one question.
        value: The answer, a JSON value.
        by: Who answers.
        seen_event: The event name of the question that the person saw, or None to answer the current
            question.
        classes: The names of the answer's classes as JSON, if a program has given it.
        allow: For the answer `again` to a failed task, the steps that it may repeat or ignore.
    """
    tx.lock_tasks([task_id])
    rows = tx.execute(
        f"{_QUESTIONS} WHERE w.task_id = ? AND w.question IS NOT NULL AND w.step_name = COALESCE(?, w.step_name)",
        (task_id, step),
    ).fetchall()
    if not rows:
        raise _not_asked(tx, task_id, step)
    if step is None and seen_event is not None:
        rows = [row for row in rows if row[6] == seen_event] or rows[:1]
    elif step is None:
        rows = [row for row in rows if not row[7]] or rows
        # Count recently answered questions too, so that a late answer to one of them is not applied to the
        # remaining one.
        asked_at = rows[0][4]
        steps = [row[2] for row in rows] + [
            name for name, given in _answers(tx, task_id) if given["at"] > asked_at
        ]
        if len(steps) > 1:
            raise InvalidValue(
                f"task {task_id} asks {len(steps)} questions. Choose one with --step (`question=` in "
                f"`app.answer`, `step=` in `engine.answer_question`): {', '.join(map(repr, steps))}"
            )
    [row] = rows
    asked, run_id = _question(row), row[-1]
    if seen_event is not None and seen_event != asked.event_name:
        raise ActionRefused(
            f"cannot answer task {task_id}: the question or its details have changed. Refresh and retry.",
            present="changed",
        )
    tx.lock_name(asked.event_name)
    earlier = tx.execute("SELECT payload FROM events WHERE event_name = ?", (asked.event_name,)).fetchone()
    if earlier is not None:
        raise _answered(task_id, asked.step, decode(earlier[0]))
    if asked.expires_at is not None and asked.expires_at < tx.now:
        raise ActionRefused(
            f"cannot answer task {task_id}: the question expired at {asked.expires_at}",
            present="expired",
        )
    plain = without_notes(value)
    if (fitted := fit_answer(asked.form, plain)) is not plain:
        value = fitted
    payload = {
        "answer": value,
        "by": by.actor,
        "at": tx.now,
        "question": asked.question,
        "form": checksum(decode(row[3])["form"]),  # The worker compares it without the constraints.
        "asked_at": asked.asked_at,
        "content": checksum_of_content(row[3]),
    }
    if asked.step == UNDO_QUESTION:
        undo_answer.follow(tx, task_id, value, by, allow)
    else:
        emit(tx, asked.event_name, encode(payload, "the answer"), by.actor, classes, OutcomeKind.ANSWER)
    after = json.dumps(value, ensure_ascii=False)
    record(tx, by, "answer", task_id, run_id=run_id, before=asked.question, after=after, on_task=True)


def _not_asked(tx: Transaction, task_id: str, step: str | None) -> Exception:
    """Return the error for answering a question that the task is not asking."""
    task = tx.execute("SELECT state FROM tasks WHERE task_id = ?", (task_id,)).fetchone()
    if task is None:
        return TaskNotFound.of(task_id)
    for name, given in _answers(tx, task_id):
        if step in (None, name):
            return _answered(task_id, name, given)
    which = "no question" if step is None else f"no question {step!r}"
    what = f"it is {task[0]}" if task[0] != State.SLEEPING else "it waits for something else"
    return ActionRefused(f"task {task_id} has {which}: {what}", present=task[0])


def _answers(tx: Transaction, task_id: str) -> list[tuple[str, dict[str, Any]]]:
    """Return the step name and payload of each answer that a task has received, latest first."""
    rows = tx.execute(
        with_fragments(
            "SELECT checkpoint_name, state FROM checkpoints WHERE task_id = ? AND kind = ? ORDER BY @sorted_rowid DESC"
        ),
        (task_id, OutcomeKind.ANSWER),
    )
    return [(step, decode(value)) for step, value in rows]


def _answered(task_id: str, step: str, payload: dict[str, Any]) -> AlreadyAnswered:
    by, at = payload["by"], payload["at"]
    who = f"{by} has" if by else "a program has"
    given = json.dumps(payload["answer"], ensure_ascii=False)
    return AlreadyAnswered(
        f"{who} already answered question {step!r} of task {task_id} at {at}: {given}", by=by, at=at
    )
