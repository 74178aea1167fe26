"""The errors of a group of tasks, in words."""

from __future__ import annotations

from typing import Final

from dura.presentation.cells import FAINT, Cell, cell
from dura.presentation.text import at_least
from dura.records.error_counts import ErrorCounts
from dura.text.display import number, plural, printable

_LONGEST: Final = 120
"""How many characters of an error are listed, so that three of them leave room in a dialog."""

_TIMES: Final = "\N{MULTIPLICATION SIGN}"


def main_error(errors: ErrorCounts, tasks: int = 0, *, without: str = "") -> str:
    """The commonest error, with its count and the number of the others if there are any.

    The count is a lower bound if the group has more `tasks` than were counted. `without` is a type of error that is shown elsewhere.
    """
    if not errors.commonest:
        return ""
    error, count = errors.commonest[0]
    text = _one_line(error.removeprefix(f"{without}: "))
    if errors.different == 1:
        return text
    return f"{at_least(number(count), errors.tasks < tasks)}{_TIMES} {text}, and {plural(errors.different - 1, 'other message')}"


def counted_errors(errors: ErrorCounts, tasks: int) -> list[Cell]:
    """A line for each of the commonest errors of so many tasks. Empty if all are known to have the same."""
    if not errors.commonest or (errors.different == 1 and errors.tasks >= tasks):
        return []
    width = len(number(errors.commonest[0][1]))
    lines: list[Cell] = [
        (
            (f"{number(count):>{width}}{_TIMES} ", "bold"),
            (_one_line(error[:_LONGEST]) + "…" * (len(error) > _LONGEST), "red"),
        )
        for error, count in errors.commonest
    ]
    notes = []
    if others := errors.different - len(lines):
        notes.append(f"and {plural(others, 'other message')}")
    if errors.tasks < tasks:
        notes.append(f"in {number(errors.tasks)} of the {number(tasks)} tasks")
    return [*lines, cell(" ".join(notes), FAINT)] if notes else lines


def _one_line(error: str) -> str:
    return printable(" ".join(error.split())) or "no error was given"
