"""Shows a task's discrepancies: cases in which it dropped or repeated work, or got a result for other input."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple

from dura.base.display import printable
from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.parameters import Differences
from dura.presentation.task.fact import Fact, section
from dura.presentation.text import at, json_line, stored_size
from dura.records import Discrepancy, TaskDetail
from dura.records.discrepancy_kinds import DiscrepancyKind, original_of, words_of


class _Arguments(NamedTuple):
    name: str
    params: str | None


def discrepancy_facts(detail: TaskDetail, now: datetime) -> Iterator[Fact]:
    """Yield rows for each discrepancy: what happened, the input that was used, and the input that was not."""
    if detail.discrepancies:
        yield section("DISCREPANCIES")
    for each in detail.discrepancies:
        name, key = printable(each.step_name), f"discrepancy\0{each.kind}\0{each.step_name}"
        what, is_copy = printable(words_of(each.kind, each.step_name).what), original_of(each.step_name)
        name = "" if is_copy else name
        if each.kind == DiscrepancyKind.WORK_LEFT and name:
            what = "took effect, but the task was left unfinished"
        subject = (("  ≠ ", "yellow"), (name or "the task", ""))
        shown = (subject, cell(what, "yellow"), EMPTY, EMPTY, cell(at(each.at, now), FAINT))
        yield Fact(key, shown, leads_to="" if each.used is None else each.child_id or "")
        if each.kind == DiscrepancyKind.IRREVERSIBLE and each.unused is not None:
            left_out = (cell("    undo skipped", FAINT), cell(json_line(each.unused)), EMPTY, EMPTY, EMPTY)
            yield Fact(
                f"{key}\0left out",
                left_out,
                "undo steps that a copy never runs"
                if is_copy
                else f"undo steps skipped because {name} is irreversible",
                each.unused,
            )
        for label, params in labelled_arguments(each):
            size = cell(stored_size(params), FAINT)
            cells = (cell(f"    {label}", FAINT), _difference(each, params), size, EMPTY, EMPTY)
            yield Fact(f"{key}\0{label}", cells, f"arguments of {name}, {label}", params)


def labelled_arguments(found: Discrepancy) -> list[tuple[str, str]]:
    """Return (label, JSON) pairs for the arguments that were used and those that were not, where known."""
    if found.kind == DiscrepancyKind.IRREVERSIBLE:
        return []
    unused = "not answered" if found.kind == DiscrepancyKind.ANSWER else "not used"
    return [
        (label, params)
        for label, params in (("used", found.used), (unused, found.unused))
        if params is not None
    ]


def _difference(found: Discrepancy, params: str) -> Cell:
    """Show only the arguments that differ between the used and unused input, since all of them may not fit."""
    differences = Differences(_Arguments("", each) for each in (found.used, found.unused))
    own = _Arguments("", params)
    return (differences.tell_apart(own) and differences.cell(own, labelled=True)) or cell(json_line(params))
