"""A task drawn to scale: its attempts, finished steps, waits and sleeps. Pure functions: no clock, no terminal.

The store knows when a run was created, when it last became due, when it was first claimed, when it ended, and when each step finished. A
step therefore lasts from the finish of the one before it, or from its run's start, to its own. A run that was interrupted, by a sleep or by
the end of its lease, stood still from the step before until it could be claimed again; of several interruptions only the last is known.
A question lasts from when it was asked to when it was answered, even if the task went on later. What is not known is left empty.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby
from typing import Final

from dura.display import printable
from dura.durations import duration
from dura.ids import made_at
from dura.presentation import cells
from dura.presentation.cells import FAINT, Cell, cell
from dura.presentation.periods import has_waited, periods
from dura.presentation.steps import mark, retry_history
from dura.presentation.text import ago, is_timer, took, topic_of, who_lost
from dura.records import AttemptRow, CheckpointRow, StepRetry, TaskDetail, Waiter
from dura.shown_time import time_of_day
from dura.states import TERMINAL, SleepCause, State

_DELAYED: Final = ("┄", "magenta")
_QUEUED: Final = ("·", "yellow")
_WAITING: Final = ("░", "magenta")
_HELD: Final = "█"
_DEADLINE: Final = ("┊", "bold yellow")
_LOST: Final = ("✗", "bold yellow")
_EMPTY: Final = (" ", "")

LEGEND: Final[Cell] = (
    ("█", "blue"), (" active ", FAINT), _QUEUED, (" queued ", FAINT),
    _DELAYED, (" delayed ", FAINT), _WAITING, (" idle ", FAINT),
    _DEADLINE, (" due", FAINT)
)  # fmt: skip
"""What the signs of a line mean."""

_AHEAD: Final = 0.5
"""A deadline is drawn when it lies at most this share of the time so far ahead."""


@dataclass(frozen=True, slots=True)
class Span:
    """A stretch of time, drawn with one sign."""

    start: datetime
    end: datetime
    sign: str
    style: str


@dataclass(frozen=True, slots=True)
class Track:
    """One line: an attempt, a step or a wait."""

    key: str
    label: Cell
    spans: tuple[Span, ...]
    note: Cell
    """How long it took, or how long it has left."""
    deadline: datetime | None = None
    words: Cell = ()
    """Shown instead of spans."""


@dataclass(frozen=True, slots=True)
class Scale:
    """From when to when the lines go."""

    start: datetime
    end: datetime

    @property
    def seconds(self) -> float:
        """How long that is; never zero."""
        return max((self.end - self.start).total_seconds(), 0.001)

    def cell_of(self, moment: datetime, width: int) -> int:
        """In which of `width` cells a moment lies; below zero or beyond them when it is outside."""
        share = (moment - self.start).total_seconds() / self.seconds
        return int(max(min(share * width, 2.0 * width), -1.0) // 1)


def scale(detail: TaskDetail, now: datetime, *, latest: bool = False) -> Scale:
    """From when the task was enqueued, or its latest attempt started, to its end, the present, or a deadline that is near."""
    task = detail.task
    start = task.enqueued_at
    if latest and detail.attempts:
        attempt = detail.attempts[-1]
        due = attempt.available_at
        start = attempt.started_at or (due if due is not None and due <= now else start)
    known = [moment for moment in _moments(detail) if moment <= now]
    start = start or min(known, default=now)
    end = task.ended_at or max(now, start)
    if task.ended_at is None:
        so_far = max((end - start).total_seconds(), 1.0)
        ahead = [
            due for due in (task.due_at, *(wait.timeout_at for wait in detail.waits if wait.waiting)) if due
        ]
        near = [due for due in ahead if 0 < (due - end).total_seconds() <= _AHEAD * so_far]
        end = max([end, *near])
    return Scale(start, max(end, start))


def _moments(detail: TaskDetail) -> list[datetime]:
    found = [moment for a in detail.attempts for moment in (a.available_at, a.started_at, a.ended_at)]
    found += [checkpoint.finished_at for checkpoint in detail.checkpoints]
    return [moment for moment in found if moment is not None]


# --- the lines -------------------------------------------------------------------------------------------------------


def tracks(detail: TaskDetail, now: datetime) -> list[Track]:
    """Attempts with the oldest first, then steps in the order in which they finished, then waits."""
    return [*_attempts(detail, now), *_steps(detail), *_waits(detail, now)]


def _attempts(detail: TaskDetail, now: datetime) -> list[Track]:
    found: list[Track] = []
    before = detail.task.enqueued_at
    for attempt in detail.attempts:
        # When an attempt was cancelled is known of a task's latest one only.
        ended = attempt.ended_at or (None if attempt.state in TERMINAL else now)
        spans = _until_started(attempt, before, now) + _since_started(attempt, detail.checkpoints, ended)
        took = (ended - attempt.started_at).total_seconds() if attempt.started_at and ended else None
        glyph, style = cells.GLYPHS.get(attempt.state, "·"), cells.STYLES.get(attempt.state, "")
        label: Cell = (
            (f"{glyph} ", style),
            (f"attempt {attempt.attempt}", "bold"),
            (f" {printable(attempt.state)}", style),
        )
        note = cell("" if took is None else duration(took))
        loss = attempt.loss
        if loss is not None and loss.at is not None:
            spans.append(Span(loss.at, loss.at, *_LOST))
        found.append(Track(attempt.run_id, label, tuple(spans), note))
        if loss is not None:
            label, note = (_LOST, (" lost by", "")), cell(f"{ago(loss.at, now)} ago", FAINT)
            found.append(Track(f"loss\0{attempt.run_id}", label, (), note, words=cell(who_lost(loss))))
        before = attempt.ended_at
    return found


def _until_started(attempt: AttemptRow, before: datetime | None, now: datetime) -> list[Span]:
    """The delay or backoff, then the time in the queue, since the task was enqueued or the attempt before ended."""
    until, due = attempt.started_at or now, attempt.available_at
    made = made_at(attempt.run_id)
    if made is not None and made <= until and (before is None or made > before):
        before = made  # Requeued: until then the task was over.
    if attempt.started_at is None and attempt.state == State.SLEEPING:
        return [] if before is None or before >= until else [Span(before, until, *_DELAYED)]
    if due is None or due > until:
        return []  # It was interrupted since, which took the place of when it was due first.
    before = before or due
    spans = [Span(before, max(due, before), *_DELAYED), Span(max(due, before), until, *_QUEUED)]
    return [span for span in spans if span.start < span.end]


def _since_started(
    attempt: AttemptRow, checkpoints: Sequence[CheckpointRow], ended: datetime | None
) -> list[Span]:
    """Held by a worker, with the last interruption; then what it is now, or was when it was cancelled."""
    start = attempt.started_at
    if start is None:
        return []
    if ended is None:
        return [Span(start, start, _HELD, cells.STYLES[State.CANCELLED])]
    due = attempt.available_at
    again = due if due is not None and start < due <= ended else None
    own = [c.finished_at for c in checkpoints if c.run_id == attempt.run_id and not has_waited(c)]
    last = max([start, *(finished for finished in own if finished and finished <= (again or ended))])
    held = attempt.state in (State.RUNNING, State.COMPLETED, State.FAILED) or (
        attempt.state == State.CANCELLED and attempt.worker_id is not None
    )
    style = cells.STYLES.get(attempt.state, "blue") if held else "blue"
    if held and again is None:
        return [Span(start, ended, _HELD, style)]
    waiting = _DELAYED if attempt.sleep_cause in (SleepCause.DELAY, SleepCause.BACKOFF) else _WAITING
    if attempt.state == State.PENDING and again is None:
        waiting = _QUEUED
    spans = [Span(start, last, _HELD, style), Span(last, again or ended, *waiting)]
    if again is not None:
        spans.append(Span(again, ended, _HELD, style) if held else Span(again, ended, *_QUEUED))
    return spans


def _steps(detail: TaskDetail) -> list[Track]:
    found: list[Track] = []
    for checkpoint, (start, end) in zip(detail.checkpoints, periods(detail.checkpoints), strict=True):
        seconds = (end - start).total_seconds() if start and end else checkpoint.seconds
        glyph, colour = ("◷", "yellow") if checkpoint.timed_out else mark(checkpoint)
        spans: tuple[Span, ...] = ()
        if end is not None:
            sign, style = _WAITING if has_waited(checkpoint) else (_HELD, colour)
            spans = (Span(start or end, end, sign, style),)
        note = cell(took(seconds, checkpoint.seconds_exact), "" if seconds is not None else FAINT)
        label = ((f"{glyph} ", colour), (printable(checkpoint.name), ""))
        found.append(Track(f"step\0{checkpoint.name}", label, spans, note))
    return found


def _waits(detail: TaskDetail, now: datetime) -> list[Track]:
    since = max((c.finished_at for c in detail.checkpoints if c.finished_at is not None), default=None)
    attempt = detail.attempts[-1] if detail.attempts else None
    starts = [moment for moment in (since, attempt.started_at if attempt else None) if moment is not None]
    # A task that waits for its own rate limit has not started.
    start = max(starts, default=detail.task.enqueued_at or now)
    waits = [_wait(wait, start, now) for wait in detail.waits if wait.waiting or wait.question]
    return waits + [_retry(retry, now) for retry in detail.retries]


def _retry(retry: StepRetry, now: datetime) -> Track:
    """The store does not know since when a step waits for its next attempt, so its line has words."""
    label = (("↻ ", "magenta"), (printable(retry.step_name or "between steps"), ""))
    left = cells.due_countdown(max(retry.due_at or now, now), now)
    return Track(f"retry\0{retry.step_name}", label, (), left, words=retry_history(retry))


def _wait(wait: Waiter, start: datetime, now: datetime) -> Track:
    start = min((wait.question and wait.question.asked_at) or start, now)
    glyph = cells.CAUSE_GLYPHS[SleepCause.SLEEP if is_timer(wait.event_name) else SleepCause.EVENT]
    name = printable(wait.step_name)
    if wait.rate is not None:
        glyph, name = cells.LIMITED, printable(wait.rate.step_name or "its rate limit")
    end = "no end" if topic_of(wait.event_name) is None else "a message"
    left = cells.due_countdown(wait.timeout_at, now) if wait.timeout_at else cell(end, FAINT)
    return Track(
        f"step\0{wait.step_name}",
        ((f"{glyph} ", "magenta"), (name, "")),
        (Span(start, now, *_WAITING),),
        left,
        wait.timeout_at,
    )


# --- drawing ---------------------------------------------------------------------------------------------------------


def draw(track: Track, of: Scale, width: int) -> Cell:
    """The line, `width` cells long. Every period has at least one cell, however short it was, unless it is outside the scale."""
    line: list[tuple[str, str]] = [_EMPTY] * width
    for span in track.spans:
        first = of.cell_of(span.start, width)
        last = max(of.cell_of(span.end, width), first + 1)
        if span.start > of.end or span.end < of.start:
            continue
        first = min(first, width - 1)
        if last - first > 1 and first >= 0 and line[first] != _EMPTY:
            first += 1  # A period of less than a cell before it keeps its own cell.
        for place in range(max(first, 0), min(max(last, first + 1), width)):
            line[place] = (span.sign, span.style)
    if track.deadline is not None and of.start <= track.deadline <= of.end and width:
        line[min(of.cell_of(track.deadline, width), width - 1)] = _DEADLINE
    return tuple(
        ("".join(sign for sign, _ in pieces), style)
        for style, pieces in (
            (style, list(group)) for style, group in groupby(line, key=lambda piece: piece[1])
        )
    )


def axis(of: Scale, width: int) -> Cell:
    """The scale in words: when it begins, its middle, how long it is."""
    left, right = time_of_day(of.start), f"+{duration(of.seconds if of.seconds >= 0.01 else 0.0)}"
    middle = f"+{duration(of.seconds / 2)}"
    if len(left) + 2 <= width // 2 and width // 2 + len(middle) + 2 <= width - len(right):
        left = left.ljust(width // 2) + middle
    return cell(f"{left}{right.rjust(max(width - len(left), 0))}"[:width], FAINT)
