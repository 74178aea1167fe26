"""For `dura.testing`: explains that a task has no result because it asks before it runs its undo steps."""

from __future__ import annotations

from functools import partial

from dura.engine import DurableEngine
from dura.errors import TaskNotFound
from dura.records.calls import OpenQuestion
from dura.reserved import UNDO_QUESTION
from dura.store.operations.task_info import full_info


def undo_question_in(engine: DurableEngine, task_id: str) -> OpenQuestion | None:
    """Return the open question about undo steps that a task asks, or else one that a descendant asks."""
    asked = [each for each in engine.open_questions() if each.step == UNDO_QUESTION]
    asked.sort(key=lambda each: each.task_id != task_id)
    return next((each for each in asked if _is_or_descends(engine, each.task_id, task_id)), None)


def explained(question: OpenQuestion, task_id: str) -> str:
    """Tell a test that waits for the task `task_id` who asks the question, and how to answer it."""
    who = "It" if question.task_id == task_id else f"Task {question.task_id} ({question.task_name})"
    answer = f'app.answer("{question.task_id}", "again")'
    return f'{who} asks before it runs its undo steps.\n{question.question}\nAnswer with {answer}, or with "fail".'


def _is_or_descends(engine: DurableEngine, task_id: str, ancestor: str) -> bool:
    above: str | None = task_id
    try:
        while above is not None and above != ancestor:
            above = engine.database.read(partial(full_info, task_id=above)).parent_id
    except TaskNotFound:  # Cleanup has removed a parent.
        return False
    return above is not None
