"""Builds cells: the pieces of styled text that tables and pages are made of.

A cell is a plain tuple, so that the monitor can compare it with what is on the screen and redraw only what
differs. Styles use the sixteen standard terminal colours. A state is always shown by a glyph and a word, and
never by colour alone.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import groupby
from typing import Final

from dura.base.reserved_names import WaitKind
from dura.base.states import SleepCause, State
from dura.base.text.display import of_limit, printable
from dura.db.tables.task_counters import REPLACED
from dura.monitor.format.format_values import NOTHING, ago, ago_at_most, bar, compact, countdown
from dura.records import Lease, Sleeper, TaskRow

Cell = tuple[tuple[str, str], ...]
"""A sequence of (text, style) pairs. The text must already be free of control characters."""

EMPTY: Final[Cell] = ()
FAINT: Final = "bright_black"
ALARM: Final = "bold red"
TITLE: Final = "bold bright_white"
NO_VALUE: Final[Cell] = (("·", FAINT),)

RETRYING: Final = "retrying"
NEEDS_YOU: Final = "needs you"
BLOCKED: Final = "blocked"
"""The words that tell apart the tasks whose stored state is `sleeping`. See `shown_state`."""

GLYPHS: Final[dict[str, str]] = {
    State.PENDING: "○",
    State.RUNNING: "●",
    State.SLEEPING: "◐",
    RETRYING: "↻",
    NEEDS_YOU: "?",
    BLOCKED: "■",
    State.COMPLETED: "✓",
    State.FAILED: "✗",
    State.CANCELLED: "⊘",
    REPLACED: "→",
}
STYLES: Final[dict[str, str]] = {
    State.PENDING: "white",
    State.RUNNING: "blue",
    State.SLEEPING: "magenta",
    RETRYING: "yellow",
    NEEDS_YOU: "bold yellow",
    BLOCKED: "bold red",
    State.COMPLETED: "green",
    State.FAILED: "red",
    State.CANCELLED: FAINT,
    REPLACED: FAINT,
}


EIGHTHS: Final = " ▁▂▃▄▅▆▇█"
_MAX_URGENT_SECONDS: Final = 30


class Name(str):
    """Marks a piece of a cell as the name of a queue, step, event, worker or key.

    If the monitor has to cut the cell, it keeps the part that tells this name from those of the other rows.
    """

    __slots__ = ()


class Sign(str):
    """Marks the first piece of a cell as a glyph or a branch of a tree, which stays whole if the cell is cut."""

    __slots__ = ()


def cell(text: str, style: str = "") -> Cell:
    return ((text, style),)


def plain(pieces: Cell) -> str:
    """A cell's text without its styles."""
    return "".join(piece for piece, _ in pieces)


def joined(*parts: Cell, between: tuple[str, str] = ("  ", "")) -> Cell:
    """Return the parts that are not empty as one cell, with the piece `between` separating them."""
    return tuple(piece for part in parts if part for piece in (between, *part))[1:]


def merged_styles(pieces: Iterable[tuple[str, str]]) -> Cell:
    """Return the pieces as a cell in which neighbours of the same style are one piece."""
    return tuple((plain(tuple(alike)), style) for style, alike in groupby(pieces, lambda piece: piece[1]))


def state_word(name: str) -> str:
    """Return the word that people read for a state, which is `ready` for the stored state `pending`."""
    return "ready" if name == State.PENDING else printable(name)


def state(name: str) -> Cell:
    """Show a stored state, or a result of `shown_state`, by glyph and word, for example `● running`."""
    return cell(f"{GLYPHS.get(name, '·')} {state_word(name)}", STYLES.get(name, ""))


def sign(name: str) -> Cell:
    """Show a stored state, or a result of `shown_state`, by its glyph and a space, to stand before a name."""
    return cell(Sign(f"{GLYPHS.get(name, '·')} "), STYLES.get(name, ""))


def shown_state(task: TaskRow | Sleeper) -> str:
    """Return a task's stored state, or `RETRYING`, `NEEDS_YOU` or `BLOCKED` if that says why it sleeps.

    A task that a requeue has replaced is `REPLACED`.

    A task is blocked if no worker's code can run it. The result is a key of `GLYPHS` and `STYLES`.
    """
    if isinstance(task, TaskRow) and task.state != State.SLEEPING:
        return REPLACED if task.replaced_by or task.activity.is_replaced else task.state
    cause, kind = task.cause if isinstance(task, Sleeper) else task.sleep_cause, task.activity.wait_kind
    if cause == SleepCause.DEFERRED:
        return BLOCKED
    if WaitKind.ANSWER in (kind, task.remaining and task.remaining.kind):
        return NEEDS_YOU
    return RETRYING if cause == SleepCause.BACKOFF and kind != WaitKind.RATE else State.SLEEPING


def task_state(task: TaskRow) -> Cell:
    """Show a task's `shown_state`."""
    return state(shown_state(task))


def error_cell(error: str, style: str = "red") -> Cell:
    """Show a printable error of the form `Type: message`, with its type in this style."""
    kind, colon, message = error.partition(": ")
    return ((kind, style), (colon + message, ""))


def lease_countdown(expires_at: datetime | None, now: datetime) -> Cell:
    """Show the time left on a lease: yellow in the last 30 seconds, red in the last 10 and after it expires."""
    text = countdown(expires_at, now)
    left = (expires_at - now).total_seconds() if expires_at is not None else 3600.0
    return cell(text, "bold red" if left <= 10 else "bold yellow" if left <= _MAX_URGENT_SECONDS else "")


def is_about_to_expire(expires_at: datetime | None, now: datetime) -> bool:
    """Whether a lease has so little time left that its countdown is yellow or red."""
    return expires_at is not None and (expires_at - now).total_seconds() <= _MAX_URGENT_SECONDS


def held_for(lease: Lease, now: datetime) -> Cell:
    """How long a worker has held a run."""
    return cell(ago_at_most(lease.held_since, now, lease.held_exact))


def waited(due_at: datetime | None, now: datetime, style: str = "") -> Cell:
    """Show how long due work has waited for a worker: yellow after one minute, red after five."""
    if due_at is None:
        return cell(NOTHING, FAINT)
    seconds = (now - due_at).total_seconds()
    return cell(ago(due_at, now), "bold red" if seconds >= 300 else "bold yellow" if seconds >= 60 else style)


def due_countdown(due_at: datetime | None, now: datetime) -> Cell:
    """How long until a sleeping run is due; yellow once it is overdue, because then no worker has claimed it."""
    overdue = due_at is not None and (now - due_at).total_seconds() >= 1
    return cell(countdown(due_at, now), "bold yellow" if overdue else "")


def task_countdown(task: TaskRow, now: datetime) -> Cell:
    """The time until the task's lease ends if the task is running, and otherwise until the task is due."""
    return (lease_countdown if task.state == State.RUNNING else due_countdown)(task.due_at, now)


def progress_bar(done: int, total: int, width: int, style: str, *, thin: bool = False) -> Cell:
    """A bar whose filled part has this style. Thin bars on neighbouring rows do not merge into one block."""
    filled = bar(done, total, width).count("█")
    full, empty = ("━", "─") if thin else ("█", "░")
    return ((full * filled, style), (empty * (width - filled), FAINT))


def progress(task: TaskRow, width: int = 6, *, thin: bool = False) -> Cell:
    """Show a task's finished steps: `2/5` after a bar of `width` cells if it declares them, or else `2 done`."""
    done, total = task.steps_done, task.steps_total
    if task.state == State.COMPLETED or not (total and task.steps_declared):
        return cell(f"{done} done" if done else NOTHING, FAINT)
    meter = progress_bar(done, total, width, STYLES.get(task.state, "blue"), thin=thin)
    return (*meter, (f" {done}/{total}", ""))


def attempts(value: int, limit: int | None, round_number: int = 1) -> Cell:
    """Show the attempt number and its limit, in yellow on the last attempt.

    A task that has restarted itself shows its round number instead.
    """
    if round_number > 1:
        return (("round ", FAINT), (compact(round_number), ""))
    return cell(
        of_limit(value, limit), "yellow" if limit is not None and limit > 1 and value >= limit else ""
    )


def bars(values: Sequence[int | None], height: int, peak: int = 0) -> list[str]:
    """Return the lines of a bar chart, top line first, with one column per value and `·` for an unknown value.

    `peak` is the value that fills a whole column. It defaults to the largest value.
    """
    peak = peak or max((value for value in values if value), default=0)
    lines = []
    for level in range(height - 1, -1, -1):
        line = ""
        for value in values:
            if value is None:
                line += "·" if level == 0 else " "
                continue
            # A value that is not zero is never invisible.
            eighths = max(round(value / peak * height * 8), 1) if value else 0
            line += EIGHTHS[min(max(eighths - level * 8, 0), 8)]
        lines.append(line)
    return lines
