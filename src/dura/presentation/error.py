"""The error that a task failed with: what it is, the line of the application's own code that raised it, the step, the attempts."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from dura import jsontext
from dura.display import plural, printable
from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.steps import failure_of_step
from dura.presentation.text import ago
from dura.records import AttemptRow, TaskDetail
from dura.states import SleepCause, State

_BEGIN: Final = "Traceback (most recent call last):"
_FRAME: Final = re.compile(r'\s*File "?(?P<path>[^"\n]+?)"?, line (?P<line>\d+)(?:, in (?P<function>.+))?\s*')
_MARGIN: Final = re.compile(r"^\s*\|")
"""The prefix of lines that belong to an exception in a group."""
_MARKS: Final = re.compile(r"[\s~^]*")

_OURS: Final = re.compile(
    r"[\\/]dura[\\/](?:app|workers|engine|values|store)[\\/]|[\\/]dura[\\/]testing\.py$"
)
_PACKAGE: Final = re.compile(r".*[\\/](?:site|dist)-packages[\\/][^\\/]+")
_STANDARD: Final = re.compile(
    r"<|.*[\\/]lib(?:64)?[\\/]python\d[^\\/]*[\\/](?!(?:site|dist)-packages)", re.IGNORECASE
)
_PARTS_SHOWN: Final = 3
"""The number of folders and files that are shown of a path, counted from its end."""

_LONGEST_MESSAGE: Final = 400


@dataclass(frozen=True, slots=True)
class Frame:
    """A line of a traceback."""

    path: str
    line: int
    function: str
    code: str


@dataclass(slots=True)
class _Raised:
    """One of the exceptions in a traceback: others may have caused it, or were raised while it was handled."""

    kind: str = ""
    frames: list[Frame] = field(default_factory=list)


def raised_at(reason: str) -> Frame | None:
    """The line of the application's own code that raised the error of a failure reason; None if that is not known."""
    found = jsontext.failure(reason)
    errors = _errors(found.traceback)
    if not errors:
        return None
    kind = found.headline.partition(":")[0]
    frames = next((error.frames for error in reversed(errors) if error.kind == kind), errors[-1].frames)
    frames = [frame for frame in frames if not _OURS.search(frame.path)]
    own = [frame for frame in frames if not _STANDARD.match(frame.path)]
    if not own:
        return None
    # An application can be installed like a library. Its function is called first.
    home = _PACKAGE.match(own[0].path)
    for frame in reversed(own):
        package = _PACKAGE.match(frame.path)
        if package is None or (home is not None and package[0] == home[0]):
            return frame
    return own[0]


def _errors(traceback: str) -> list[_Raised]:
    errors: list[_Raised] = []
    lines = [_MARGIN.sub("", line) for line in traceback.splitlines()]
    for place, line in enumerate(lines):
        if line.strip().endswith(_BEGIN):
            errors.append(_Raised())
        elif (frame := _FRAME.fullmatch(line)) is not None:
            if not errors:
                errors.append(_Raised())
            after = lines[place + 1] if place + 1 < len(lines) else ""
            is_code = after.startswith(" ") and not _FRAME.fullmatch(after) and not _MARKS.fullmatch(after)
            code = after.strip() if is_code else ""
            errors[-1].frames.append(Frame(frame["path"], int(frame["line"]), frame["function"] or "", code))
        elif errors and errors[-1].frames and not errors[-1].kind and line[:1].strip():
            errors[-1].kind = line.partition(":")[0].rpartition(".")[2].strip()
    return errors


def failed_attempt(detail: TaskDetail) -> AttemptRow | None:
    """The attempt whose error is shown first in a task's detail: the last one, if the task has failed or will be tried again."""
    task = detail.task
    # A run that has begun sleeps for a reason of its own, whatever failed before it.
    has_begun = bool(detail.attempts and detail.attempts[-1].started_at)
    follows_failure = task.sleep_cause == SleepCause.BACKOFF and not has_begun
    if not (task.state == State.FAILED or task.ending == State.FAILED or follows_failure):
        return None
    return next((attempt for attempt in reversed(detail.attempts) if attempt.failure_reason), None)


def error_lines(detail: TaskDetail, now: datetime) -> list[Cell]:
    """Type and message; the line that raised it; where, how often and when. Empty if the task has not failed."""
    attempt = failed_attempt(detail)
    if attempt is None or attempt.failure_reason is None:
        return []
    reason = attempt.failure_reason
    headline = jsontext.failure(reason).headline or reason
    kind, colon, message = printable(" ".join(headline.split())[:_LONGEST_MESSAGE]).partition(": ")
    lines: list[Cell] = [(("✗ ", "bold red"), (kind, "bold red"), (colon + message, "red"))]
    if frame := raised_at(reason):
        lines.append(_frame(frame))
    step, tries = _step(detail, reason)
    times = f"   attempt {attempt.attempt}"
    if tries:
        times = f"   after {plural(tries, 'attempt')}"
    elif detail.task.max_attempts is not None:
        times += f" of {detail.task.max_attempts}"
    lines.append((("  ", ""), *step, (times, ""), (f"   {ago(attempt.ended_at, now)} ago", FAINT)))
    return lines


def _frame(frame: Frame) -> Cell:
    parts = re.split(r"[\\/]", frame.path)
    path = "/".join(parts[-_PARTS_SHOWN:]) if len(parts) > _PARTS_SHOWN + 1 else frame.path
    where = f" in {frame.function}" if frame.function else ""
    return (
        ("  ", ""),
        (printable(f"{path}:{frame.line}"), "cyan"),
        (printable(where), FAINT),
        (f"   {printable(frame.code)}", "bold"),
    )


def _step(detail: TaskDetail, reason: str) -> tuple[Cell, int]:
    """The step that failed, and how often it was tried, if it has attempts of its own."""
    name = _named_step(reason)
    if name is not None:
        failed = next((failure_of_step(step) for step in detail.checkpoints if step.name == name), None)
        tries = next((part.text for part in jsontext.parts(failed or "") if part.name == "attempts"), "")
        return _in_step(name), int(tries) if tries.isdecimal() else 0
    if detail.task.undo is not None or detail.task.ending is not None:
        # Its latest steps are undo steps, which ran after the error.
        is_done = detail.task.undo is not None and detail.task.undo.done
        return cell("its steps were undone" if is_done else "it has steps left to undo"), 0
    return step_under_way(detail) or cell("before its first step"), 0


def failed_step(detail: TaskDetail) -> str | None:
    """The step in which the last attempt failed, if its error names one."""
    reason = detail.attempts[-1].failure_reason if detail.attempts else None
    return None if reason is None else _named_step(reason)


def _named_step(reason: str) -> str | None:
    named = next((part.text for part in jsontext.parts(reason) if part.name == "step"), None)
    return json.loads(named) if named is not None and named.startswith('"') else None


def step_under_way(detail: TaskDetail) -> Cell:
    """Where a task is, or has failed: `in step load` if its steps are declared, else `after step fetch`; empty if nothing is known."""
    finished = [step.name for step in detail.checkpoints if step.is_step]
    following = next((name for name in detail.steps if name not in finished), None)
    if following is not None:
        return _in_step(following)
    return (("after step ", ""), (printable(finished[-1]), "bold")) if finished else EMPTY


def _in_step(name: str) -> Cell:
    return (("in step ", ""), (printable(name), "bold"))
