"""Asks people what becomes of a step that is in doubt, and carries out their answer. `store/operations/doubts.py` has the rules.

The question is a wait of the step itself, and its answer is no outcome. So the history is that of a step which has returned or failed.
"""

from __future__ import annotations

from types import NoneType
from typing import Any, Final

from dura.app.running.reasons import in_one_line, outcome_of_failure
from dura.app.running.run import TaskRun
from dura.app.steps import StepCall
from dura.errors import GiveUp, Unfit
from dura.forms import describe
from dura.ids import new_id
from dura.log import logger_of
from dura.records.outcomes import Stored
from dura.reserved import ANSWER
from dura.store.operations.asked import about_call, asked_again
from dura.store.operations.doubts import Doubt
from dura.store.operations.events import Wait
from dura.stored_json.codec import decode, encode

logger = logger_of("dura.app")

_AGAIN: Final = "again"
_FAIL: Final = "fail"
_DONE: Final = "done"
"""The answer that gives the result of a step which returns nothing."""

_INTERRUPTED: Final = "the call was interrupted, or its worker has lost the task"


def resolve_doubt(run: TaskRun, step: StepCall) -> Stored | Wait | None:
    """The outcome that people have chosen, which the caller has to store, or the wait for their answer; None if the step may be called."""
    if (doubt := run.store.find_doubt(step)) is None:
        return None
    if (asked := doubt.asked) is None:
        logger.warning(
            "%s: step %r of task %s may have had its effect, so the task asks what to do: %s",
            *(run.claim.task.name, step.name, run.task_id, doubt.error or _INTERRUPTED),
        )
        return _waiting(run, step, _question(step, doubt))
    if asked.answer is None:
        return _waiting(run, step, asked.question, asked.event)
    answer, by = asked.answer["answer"], asked.answer["by"] or "a program"
    if answer == _AGAIN:
        run.store.permit_call(step)
        return None
    if answer == _FAIL:
        # Its effect is still unknown, so the doubt stays for a requeue.
        run.store.keep_doubt(step)
        error = GiveUp(f"{by} chose to let it fail, after this: {doubt.error or _INTERRUPTED}")
        calls = max(run.replay.attempts(step.first_name).failures, 1)
        return outcome_of_failure(error, calls, undoes=run.replay.ending is not None)
    try:
        result = step.codec.load_payload(None if answer == _DONE else answer["result"])
        outcome = Stored(encode(step.codec.dump(result), "the result", dumped=True))
    except Exception as error:  # noqa: BLE001 - the classes of the application check it
        why = error.about("it") if isinstance(error, Unfit) else in_one_line(error)
        run.store.withdraw_question(step)
        return _waiting(run, step, asked_again(_question(step, doubt), why))
    run.store.end_doubt_with_outcome(step, by)
    return outcome


def _waiting(run: TaskRun, step: StepCall, question: str, event: str | None = None) -> Wait:
    return run.wanted(step.name, event or f"{ANSWER}{new_id()}", None, question=question)


def _question(step: StepCall, doubt: Doubt) -> str:
    lines = [f"Did step {step.name!r} have its effect? It has no result: {doubt.error or _INTERRUPTED}"]
    if doubt.was_abandoned:
        lines.append("The call may still be executing, and have its effect later.")
    form: dict[str, Any]
    if step.codec.kinds == {NoneType}:
        form = {"enum": [_DONE, _AGAIN, _FAIL]}
        lines.append(f'If it did, answer "{_DONE}".')
    else:
        result = decode(step.result_form()) or {}
        given = {
            "type": "object",
            "properties": {"result": result},
            "required": ["result"],
            "additionalProperties": False,
        }
        # Behind a reference, the object gets no JSON editor in the monitor, where the two words would need quotes.
        form = {"anyOf": [{"enum": [_AGAIN, _FAIL]}, {"$ref": "#/$defs/given"}], "$defs": {"given": given}}
        fields = "an object with " if result.get("properties") else ""
        lines.append(f'If it did, answer {{"result": X}}, where X is {fields}{describe(result)}.')
    lines.append(f'"{_AGAIN}" calls it again, and "{_FAIL}" lets it fail.')
    asked = {"question": "\n".join(lines), "details": {"began_at": doubt.begun_at}, "form": form, "to": None}
    return about_call(asked, doubt.begun_at)
