"""A task's waterfall as the table that `dura task` prints. Nothing is folded, and times take the place of bars."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Final

from dura.filters import to_line
from dura.monitor.format.cells import EMPTY, FAINT, Cell, Name, cell
from dura.monitor.format.format_values import at
from dura.monitor.format.table import CellContext, Column, Table
from dura.monitor.format.task_labels import with_id
from dura.monitor.task.page import stored_options
from dura.monitor.task.steps import Fact
from dura.monitor.task.waterfall import time_taken, waterfall
from dura.records import TaskDetail


def page_facts(detail: TaskDetail, now: datetime) -> list[Fact]:
    """Return the rows that `dura task` prints: the task's options, and then its waterfall."""
    options = [Fact(label=cell(f"  {name}"), value=cell(value)) for name, value in stored_options(detail)]
    return [*options, *_unfolded(waterfall(detail, now), "")]


def _unfolded(facts: Sequence[Fact], indent: str) -> Iterator[Fact]:
    """Yield each row and its parts. The reader cannot open a row, so a child has its id, and a count its filter."""
    for fact in facts:
        if fact.is_repetition:
            yield from _unfolded(fact.parts, indent)
            continue
        label = (fact.label[0], *with_id(fact.relative)) if fact.relative and indent else fact.label
        value = cell(f"filter {to_line(fact.children)}", FAINT) if fact.children else fact.value
        yield replace(fact, label=((indent, ""), *label), value=value)
        yield from _unfolded(fact.parts, indent + "  ")


def _time(fact: Fact, context: CellContext) -> Cell:
    """Show when a row ended, or when it began if it has not ended."""
    moments = [each.start if fact.is_live else each.end for each in fact.spans]
    return cell(at(max(moments), context.now), FAINT) if moments else EMPTY


FACTS: Final[Table[Fact]] = Table(
    title="Facts",
    records=lambda snapshot: page_facts(snapshot.task, snapshot.taken_at) if snapshot.task else [],
    key=lambda fact: fact.key,
    empty="Nothing is known about this task.",
    columns=(
        Column("  STEP", 22, lambda fact, _: tuple((Name(text), style) for text, style in fact.label)),
        Column("OUTCOME", 0, lambda fact, _: fact.value),
        Column("TOOK", 10, lambda fact, context: time_taken(fact, context.now), right=True),
        Column("AT", 11, _time, min_width=54, right=True, zoned=True),
    ),
)
