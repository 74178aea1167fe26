"""Implements `--watch`: follows one task until it ends, and prints a line for each change.

On a terminal, times are local, and a status line shows what the task is doing now. The exit code tells the
task's outcome, so that a script can wait for a task. This module never imports Textual.
"""

from collections import deque
from collections.abc import Hashable, Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from time import monotonic, sleep
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from dura.base.ids import named_key
from dura.base.reserved_names import WaitKind
from dura.base.states import TERMINAL, State
from dura.base.system.processes.terminal import stop_deferred
from dura.base.text.display import plural, printable
from dura.base.text.display_zone import is_local, show_local, time_of_day
from dura.errors import StoreBusy
from dura.monitor import Monitor
from dura.monitor.format import cells
from dura.monitor.format.cells import FAINT, Cell, cell
from dura.monitor.format.clipping import clip
from dura.monitor.format.format_values import at, failure, took, who_lost, whole_duration
from dura.monitor.format.print_tables import to_text
from dura.monitor.lists.tasks.describe_wait import Awaited, awaited_by, cause_cell
from dura.monitor.lists.tasks.progress import progress_line
from dura.monitor.lists.tasks.tasks import MAX_CANDIDATES, MIN_ID_PART, ambiguous_id
from dura.monitor.task.attempts import added, latest_log, log_lines, run_name
from dura.monitor.task.conversation import Transcript
from dura.monitor.task.header import summary, waiting_words
from dura.monitor.task.steps import failure_of_step, outcome
from dura.records import Progress, TaskDetail, Want

OUTCOMES: Final = {State.COMPLETED: 0, State.FAILED: 3, State.CANCELLED: 4}
"""The exit codes for tasks that have ended."""
NOT_FOUND: Final = 5
TIMED_OUT: Final = 6

_STEPS_BEFORE: Final = 12
"""How many past events are printed at the start."""
_LINES_BEFORE: Final = 10
"""How many lines of the log are printed at the start."""
_CONVERSATION_BEFORE: Final = 20
"""How many past lines of the task's messages and streams are printed at the start."""
_UNFINISHED_CELLS: Final = 600
"""Maximum number of characters of a stream's unfinished lines that are shown above the status line."""
_RESULT_CELLS: Final = 2_000


class NoSingleTask(Exception):  # noqa: N818
    """Raised if the id fragment given to `--watch` matches no task, or several."""

    def __init__(self, message: str, *, several: bool) -> None:
        super().__init__(message)
        self.several = several


@dataclass(frozen=True, slots=True)
class Happening:
    """Something that happened to a task."""

    key: Hashable
    """A value that identifies this happening across reads, so that it is printed only once."""
    at: datetime | None
    pieces: Cell


def find(monitor: Monitor, part: str) -> str:
    """Return the id of the only task that matches `part`. Raise `NoSingleTask` if none or several match."""
    found = monitor.find_tasks(part, MAX_CANDIDATES + 1) if len(part) >= MIN_ID_PART else ()
    if len(found) == 1:
        return found[0].task_id
    if found:
        raise NoSingleTask(ambiguous_id(part, found), several=True)
    if (key := named_key(part)) is not None:
        raise NoSingleTask(f"no task has the key {printable(key)!r}", several=False)
    least = f"; give at least {MIN_ID_PART} characters of the id" if len(part) < MIN_ID_PART else ""
    raise NoSingleTask(f"no task id contains {printable(part)!r}{least}", several=False)


def watch(monitor: Monitor, task_id: str, console: Console, *, refresh: float, timeout: float | None) -> int:
    """Follow a task until it has ended, or for `timeout` seconds, and return the exit code.

    A store that is busy is read again after the next `refresh` seconds.
    """
    ends = monotonic() + timeout if timeout is not None else None
    told: set[Hashable] = set()
    live = Live(console=console, auto_refresh=False, transient=True) if console.is_terminal else None
    shown, logs, transcript = "", _Logs(console), Transcript()
    earlier: Progress | None = None
    with live or nullcontext(), ExitStack() as afterwards:
        show_local(console.is_terminal)
        afterwards.callback(show_local, False)
        while True:
            try:
                with stop_deferred():
                    snapshot = monitor.snapshot(Want(task_id=task_id, complete=True))
            except StoreBusy:
                snapshot = None
            if snapshot is not None:
                detail, now = snapshot.task, snapshot.taken_at
                if detail is None:
                    console.print(Text(f"task {task_id} is not in the store any more"))
                    return NOT_FOUND
                _tell(console, list(happenings(detail, now)), transcript.news(detail, now), told, now)
                logs.print_new(detail)
                if detail.task.state in TERMINAL:
                    console.print(to_text(_outcome(detail)), soft_wrap=True)
                    return OUTCOMES[State(detail.task.state)]
                identity, doing, _ = summary(detail, now)
                earlier = detail.attempts[-1].progress if detail.attempts and earlier is None else earlier
                done = progress_line(detail, now, earlier, width=10)
                line = to_text((*identity, ("   ", ""), *(done or doing)))
                writing = Text("\n".join(map(cells.plain, transcript.unfinished))[-_UNFINISHED_CELLS:])
                if live is not None and writing.plain + line.plain != shown:
                    shown = writing.plain + line.plain
                    live.update(Group(writing, line) if writing else line, refresh=True)
            left = None if ends is None else ends - monotonic()
            if left is not None and left <= 0:
                console.print(
                    Text("stopped watching after --timeout; the task has not ended and is not affected")
                )
                return TIMED_OUT
            sleep(refresh if left is None else min(refresh, left))


class _Logs:
    """Prints what a task's attempts log, each line once."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._printed: dict[str, str] = {}

    def print_new(self, detail: TaskDetail) -> None:
        """Print the log lines that are new since the last call. The first call prints only the latest log's tail."""
        logged = [attempt for attempt in detail.attempts if attempt.log]
        begun, latest = bool(self._printed), latest_log(detail)
        for attempt in logged:
            log = attempt.log or ""
            new = added(self._printed.get(attempt.run_id, ""), log)
            self._printed[attempt.run_id] = log
            lines = log_lines(log if new is None else new) if new != "" else []
            if not begun:
                lines = lines[-_LINES_BEFORE:] if attempt is latest else []
            for line in lines:
                self._console.print(to_text((("  │ ", FAINT), *line)), soft_wrap=True)


def _tell(
    console: Console,
    happened: list[Happening],
    said: list[tuple[datetime | None, Cell]],
    told: set[Hashable],
    now: datetime,
) -> None:
    """Print the happenings that are not yet in `told`, merged by time with the new message lines in `said`."""
    lines = deque(said if told else said[-_CONVERSATION_BEFORE:])
    new = [happening for happening in happened if happening.key not in told]
    if not told and len(new) > _STEPS_BEFORE:
        console.print(Text(f"… {plural(len(new) - _STEPS_BEFORE, 'earlier line')} not shown", style="dim"))
        told.update(happening.key for happening in new[:-_STEPS_BEFORE])
        new = new[-_STEPS_BEFORE:]
    for happening in new:
        told.add(happening.key)
        while lines and (lines[0][0] is None or lines[0][0] <= (happening.at or now)):
            console.print(to_text(lines.popleft()[1]), soft_wrap=True)
        time = f"{_time(happening.at)}  " if happening.at else " " * (len(_time(now)) + 2)
        text = to_text(((time, FAINT), *happening.pieces))
        if console.is_terminal:
            text.truncate(_RESULT_CELLS)  # The message of an error may be very long.
        console.print(text, soft_wrap=True)
    for _, line in lines:
        console.print(to_text(line), soft_wrap=True)


def _time(moment: datetime) -> str:
    """Format a time of day. In a pipe it is UTC and always eight characters long, so scripts can cut it off."""
    return time_of_day(moment) if is_local() else f"{moment:%H:%M:%S}"


def happenings(detail: TaskDetail, now: datetime) -> Iterator[Happening]:
    """Yield the task's past runs and steps, oldest first, and then what the task is waiting for."""
    past = [*_attempts(detail), *_steps(detail)]
    yield from sorted(past, key=lambda happening: happening.at or datetime.max.replace(tzinfo=UTC))
    task = detail.task
    kind = awaited_by(task)
    if kind is Awaited.WORKER:
        ready = detail.attempts[-1].available_at if detail.attempts else None
        since = f" since {at(ready, now)}" if ready else ""
        name = run_name(detail.attempts[-1], detail) if detail.attempts else "the task"
        words = (f", {name} waits for a worker{since}", "")
        yield Happening(("pending", task.run_id, ready), now, (*cells.state(State.PENDING), words))
    elif kind not in (Awaited.FUNCTION, Awaited.NOTHING):
        due = f", until {at(task.due_at, now)}" if task.due_at else ""
        # Every `ctx.receive` of a topic waits for the same event, so only the step names tell two such waits
        # apart.
        steps = tuple(wait.step_name for wait in detail.waits if wait.kind == WaitKind.MESSAGE)
        key = ("sleep", task.run_id, task.sleep_cause, task.wake_event, task.due_at, steps)
        yield Happening(key, now, ((cause_cell(task)[0][0][:2], "magenta"), *waiting_words(task), (due, "")))


def _attempts(detail: TaskDetail) -> Iterator[Happening]:
    for attempt in detail.attempts:
        name = run_name(attempt, detail)
        if attempt.started_at is not None:
            # The store names only the last worker of a run. If the run was interrupted, another worker may
            # have begun it.
            alone = attempt.worker_id and not attempt.interrupted
            worker = f" on {printable(attempt.worker_id or '')}" if alone else ""
            yield Happening(
                ("began", attempt.run_id),
                attempt.started_at,
                cell(f"{name} began{worker}"),
            )
        if attempt.reclaims:
            # The key includes the number of reclaims, so each further loss of a worker is printed too.
            who = f"was lost by {who_lost(attempt.loss)}" if attempt.loss else "lost its worker"
            times = f" ({attempt.reclaims} times so far)" if attempt.reclaims > 1 else ""
            yield Happening(
                ("reclaimed", attempt.run_id, attempt.reclaims, who),
                attempt.loss.at if attempt.loss else None,
                cell(f"{name} {who}{times}", "yellow"),
            )
        if attempt.state == State.FAILED:
            why = failure(attempt.failure_reason) if attempt.failure_reason else "no error was recorded"
            yield Happening(
                ("failed", attempt.run_id),
                attempt.ended_at,
                (*cells.state(State.FAILED), (f" {name}: {why}", "red")),
            )


def _steps(detail: TaskDetail) -> Iterator[Happening]:
    for step in detail.checkpoints:
        end, style = "finished", ""
        if step.timed_out:
            end, style = "timed out", "yellow"
        elif (why := failure_of_step(step)) is not None:
            end, style = f"failed: {failure(why)}", "red"
        elif step.seconds is not None:
            end = f"finished in {took(step.seconds, step.seconds_exact)}"
        yield Happening(
            ("step", step.name, step.finished_at),
            step.finished_at,
            cell(f"step {printable(step.name)} {end}", style)
            if step.is_step
            else ((f"{printable(step.name)}: ", ""), *outcome(step)),
        )


def _outcome(detail: TaskDetail) -> Cell:
    task = detail.task
    took = (
        f" after {whole_duration((task.ended_at - task.enqueued_at).total_seconds())}"
        if task.ended_at and task.enqueued_at
        else ""
    )
    result = f": {clip(printable(detail.result), _RESULT_CELLS)}" if detail.result is not None else ""
    attempts = plural(task.round, "round") if task.round > 1 else plural(task.attempts, "run")
    return (
        *cells.state(task.state),
        (f"  {printable(task.name)} {task.task_id}, {attempts}{took}{result}", ""),
    )
