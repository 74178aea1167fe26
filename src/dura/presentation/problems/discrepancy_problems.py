"""Discrepancies as notices."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from dura.presentation.problems.problem import Kind, Problem, Severity, bound, field_filter
from dura.presentation.text import ago
from dura.records import Snapshot
from dura.records.discrepancy_kinds import DiscrepancyKind, words_of
from dura.text.display import printable


def discrepancy_problems(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A notice for each name and kind. It leads to the task with the latest discrepancy."""
    for each in snapshot.discrepancies:
        words = words_of(each.kind)
        step = f" (step {printable(each.latest_step)})" if each.latest_step else ""
        many = f", the last of {bound(each.tasks, capped=each.capped)} tasks" if each.tasks > 1 else ""
        yield Problem(
            kind=Kind.OTHER_ARGUMENTS,
            severity=Severity.NOTICE,
            weight=300,
            key=f"{'other arguments' if each.kind == DiscrepancyKind.SPAWN else each.kind} {each.name}",
            label=printable(each.name),
            sentence=f"{words.what} {ago(each.latest_at, now)} ago{step}{many}",
            view="tasks",
            filter=field_filter("id", each.latest_task_id),
            task_id=each.latest_task_id,
            tasks=each.tasks,
            advice=words.advice,
        )
