"""Calls of `spawn` that got an earlier task with other arguments: their lines on a task's page, and their notice."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple

from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.fact import Fact, section
from dura.presentation.parameters import Differences
from dura.presentation.problem import Kind, Problem, Severity, bound, field_filter
from dura.presentation.text import ago, at, json_line, stored_size
from dura.records import OtherArguments, Snapshot, TaskDetail
from dura.text.display import printable, short_id


class _Arguments(NamedTuple):
    name: str
    params: str | None


def other_arguments_facts(detail: TaskDetail, now: datetime) -> Iterator[Fact]:
    """For each such spawn: the task that the call got, the arguments that were used, and those that were not."""
    if detail.other_arguments:
        yield section("OTHER ARGUMENTS")
    for call in detail.other_arguments:
        name, key = printable(call.step_name), f"other arguments\0{call.step_name}"
        what = cell(f"got earlier task {printable(short_id(call.child_id))}", "yellow")
        shown = ((("  ≠ ", "yellow"), (name, "")), what, EMPTY, EMPTY, cell(at(call.at, now), FAINT))
        yield Fact(key, shown, leads_to="" if call.used is None else call.child_id)
        for label, params in labelled_arguments(call):
            size = cell(stored_size(params), FAINT)
            cells = (cell(f"    {label}", FAINT), _difference(call, params), size, EMPTY, EMPTY)
            yield Fact(f"{key}\0{label}", cells, f"arguments of {name}, {label}", params)


def labelled_arguments(call: OtherArguments) -> list[tuple[str, str]]:
    """The arguments (JSON) that were used, if they are still known, and those that were not."""
    return [*([] if call.used is None else [("used", call.used)]), ("not used", call.unused)]


def other_arguments_problems(snapshot: Snapshot, now: datetime) -> Iterator[Problem]:
    """A notice for each name whose tasks have made such calls. It leads to the task that made the latest."""
    for each in snapshot.other_arguments:
        many = f" ({bound(each.tasks, capped=each.capped)} tasks)" if each.tasks > 1 else ""
        yield Problem(
            kind=Kind.OTHER_ARGUMENTS,
            severity=Severity.NOTICE,
            weight=300,
            key=f"other arguments {each.name}",
            text=(
                (printable(each.name), "bold"),
                (": ", ""),
                (printable(each.latest_step), "cyan"),
                (" got an earlier task with other arguments", "yellow"),
                (f" {ago(each.latest_at, now)} ago{many}", ""),
            ),
            view="tasks",
            filter=field_filter("id", each.latest_task_id),
            task_id=each.latest_task_id,
            tasks=each.tasks,
            advice="pass the same arguments in each attempt, or give each spawn a key",
        )


def _difference(call: OtherArguments, params: str) -> Cell:
    """The arguments that differ, since the line may be too short for all."""
    differences = Differences(_Arguments("", each) for each in (call.used, call.unused))
    own = _Arguments("", params)
    return (differences.tell_apart(own) and differences.cell(own, labelled=True)) or cell(json_line(params))
