"""Adjusts the advice for failed tasks whose parent has run its undo steps, since resuming them may be unwanted."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from dura.presentation.problems.problem import Kind, Problem
from dura.records import OpenFailures
from dura.reserved import UNDO_QUESTION
from dura.text.display import number, printable
from dura.text.shell import quoted, quoted_path

_MAX_IDS: Final = 20


def with_undone_parents(problem: Problem, groups: Sequence[OpenFailures], path: str) -> Problem:
    """Advise ending the failed tasks whose parent has run its undo steps, instead of resuming them.

    The group's other tasks get their own advice once these tasks have been dealt with.
    """
    ids = [task_id for group in groups for task_id in group.with_undone_parent]
    if not ids:
        return problem
    if problem.kind is Kind.UNDO_FAILED:
        advice = (
            f"fix the cause, then requeue the {'task' if problem.tasks == 1 else 'tasks'} to run "
            "the remaining undo steps; a parent task was also undone, so do not resume its children"
        )
        return replace(problem, advice=advice)
    line, store = f"id:{','.join(ids[:_MAX_IDS])}", quoted_path(path)
    which = "it" if len(ids) == 1 else "them" if len(ids) <= _MAX_IDS else f"the first {_MAX_IDS}"
    if problem.kind is Kind.ASKS_BEFORE_UNDO:
        remedy = (
            f"undo {which} with `dura answer {store} --filter {quoted(f'step:{UNDO_QUESTION} {line}')} fail`"
        )
    else:
        remedy = f"acknowledge {which} with `dura acknowledge {store} --filter {quoted(line)}`"
    whose = "its" if problem.tasks == 1 else f"for {number(len(ids))} of them, the"
    advice = f"{whose} parent was undone, so resuming may do work that is no longer wanted; {remedy}"
    if len(ids[:_MAX_IDS]) != problem.tasks:
        return replace(
            problem,
            advice=printable(f"{advice}, and then check the status again for advice on the other tasks"),
            actions=(),
        )
    actions = tuple(each for each in problem.actions if each != "requeue")
    return replace(problem, advice=printable(advice), actions=actions)
