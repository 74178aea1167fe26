"""The first line for a store without alarms. It says that all is well only if tasks complete and everything was read."""

from __future__ import annotations

from math import ceil
from typing import Final

from dura.presentation.cells import FAINT, Cell
from dura.presentation.steps import tasks_waiting
from dura.presentation.summary import settled
from dura.records import FailingTasks, Snapshot
from dura.records.pools import living
from dura.records.rows import strangers
from dura.states import State
from dura.text.display import number, printable

_LATELY_SECONDS: Final = 600.0

_JUDGED: Final = ("counts", "holdups", "open_failures", "failing", "symptoms")
"""The parts of a snapshot in which a problem could hide."""


def all_is_well(snapshot: Snapshot) -> Cell:
    """That all is well, that the store is idle, or what is not known yet. The first piece is its sign."""
    completed, failed = _lately(snapshot)
    running = snapshot.totals().get(State.RUNNING, 0)
    done = settled(snapshot.throughput) if snapshot.throughput is not None else ()
    if failing := only_failing(snapshot):
        error = printable(failing[0].error) or "no error was given"
        return (
            ("? ", "yellow"),
            (printable(failing[0].name), "bold"),
            (" has only failed so far: ", "yellow"),
            (error, ""),
        )
    if any(part in snapshot.truncated for part in _JUDGED):
        head: Cell = (("? ", "yellow"), ("no problem found, but not all tasks could be read  ", "yellow"))
    elif completed and snapshot.recording_lags:
        head = (
            ("? ", "yellow"),
            ("no problem found, but the pools do not record; their log says why  ", "yellow"),
        )
    elif completed and failed <= completed:
        head = (("✓ ", "green"), ("all is well  ", "green"))
    elif completed:
        head = (("? ", "yellow"), ("no alarm, but most attempts fail  ", "yellow"))
    elif running or snapshot.ready or snapshot.holdups or snapshot.retrying:
        busy = ((running, "running"), (snapshot.ready, "ready"))
        work = ", ".join(f"{number(count)} {what}" for count, what in busy if count) or "tasks wait"
        head = (("? ", ""), (f"not known yet: {work}, and nothing has completed lately  ", ""))
    else:
        head = (("○ ", FAINT), ("idle  ", ""))
    if snapshot.retrying:
        return (*head, *tasks_waiting(snapshot.retrying[0]), ("  ", ""), *done)
    return (*head, *done, ("  no worker is running" if has_no_worker(snapshot) else "", "yellow"))


def only_failing(snapshot: Snapshot) -> list[FailingTasks]:
    """The failing tasks of the names that have never completed; of all names, if nothing has completed lately."""
    proven = (
        {row.name for row in snapshot.counts if row.state == State.COMPLETED}
        if _lately(snapshot)[0]
        else set()
    )
    return [each for each in snapshot.failing if each.name not in proven]


def has_no_worker(snapshot: Snapshot) -> bool:
    """Whether the store has had pools, and has none now."""
    return (
        bool(snapshot.pools)
        and not living(snapshot.pools)
        and not strangers(snapshot.workers, snapshot.pools)
    )


def _lately(snapshot: Snapshot) -> tuple[int, int]:
    """The completed tasks and the failed attempts of the last ten minutes, or of the buckets that cover them."""
    if (throughput := snapshot.throughput) is None:
        return 0, 0
    # Whole hours end with one that has only begun.
    buckets = ceil(_LATELY_SECONDS / throughput.bucket_seconds) + (
        throughput.bucket_seconds > _LATELY_SECONDS
    )
    return sum(filter(None, throughput.completed[-buckets:])), sum(filter(None, throughput.failed[-buckets:]))
