"""How far a task has got: the steps that it is in, and the progress that it reports."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from dura.base.states import OutcomeKind, State
from dura.base.text.display import printable
from dura.db.connection import Row
from dura.db.read_transaction import LAST_ROWID, ReadTransaction
from dura.monitor.filter_sql import IS_STEP
from dura.monitor.format import cells
from dura.monitor.format.cells import EMPTY, FAINT, Cell, Name, cell
from dura.monitor.format.format_values import NOTHING, ago, attempt_of, compact, rate
from dura.monitor.lists.store.pools import steps_in_progress
from dura.parsing.durations import duration
from dura.records import AttemptRow, Progress, StepInProgress, TaskDetail, TaskRow

# --- reading ------------------------------------------------------------------------------------------------


_MAX_STEPS_PER_TASK: Final = 500
"""How many steps of one task `latest_steps` reads."""

_MAX_RECENT_CHECKPOINTS: Final = 2_000
"""How many of the store's newest checkpoints `latest_steps` searches for tasks with too many steps."""


def unfinished_steps(tx: ReadTransaction, runs: Sequence[Row]) -> dict[str, tuple[StepInProgress, ...]]:
    """Return the steps that each run's pool reports as running, by run id, without those that have finished.

    Pools report only once a second, so their last report may name a step that has finished since.
    """
    reported = [(run, steps_in_progress(run["activity"], run["claim_token"])) for run in runs]
    outcomes = tx.rows_for_each(
        "SELECT task_id, checkpoint_name, kind FROM checkpoints WHERE task_id = ? AND checkpoint_name = ?",
        [(run["task_id"], step.step_name) for run, steps in reported for step in steps if step.step_name],
    )
    failures = (OutcomeKind.FAILURE, OutcomeKind.UNDO_FAILURE)
    finished = {(row["task_id"], row["checkpoint_name"]) for row in outcomes if row["kind"] not in failures}
    return {
        run["run_id"]: tuple(step for step in steps if (run["task_id"], step.step_name) not in finished)
        for run, steps in reported
    }


def latest_steps(tx: ReadTransaction, tasks: Sequence[Row]) -> dict[str, str]:
    """Return the name of the step that each task finished last, by task id.

    No index has a task's steps in order. So for a task with very many steps, only the store's newest
    checkpoints are searched, and the task is left out if none of them is its own.
    """
    rows = tx.rows_for_each(
        f"""
        SELECT task_id, checkpoint_name FROM checkpoints WHERE rowid = (
            SELECT CASE WHEN COUNT(*) < {_MAX_STEPS_PER_TASK} THEN MAX(l.seq) END
            FROM (SELECT rowid AS seq FROM checkpoints WHERE task_id = ? AND {IS_STEP} LIMIT {_MAX_STEPS_PER_TASK}) l)
        """,  # noqa: S608 - constants
        [(task["task_id"],) for task in tasks if task["steps_done"] < _MAX_STEPS_PER_TASK],
    )
    if missing := {task["task_id"] for task in tasks if task["steps_done"]} - {row[0] for row in rows}:
        recent = tx.rows(
            f"""
            SELECT task_id, CASE WHEN {IS_STEP} THEN checkpoint_name END FROM checkpoints
            WHERE rowid < ? ORDER BY rowid DESC LIMIT ?
            """,  # noqa: S608 - a constant
            (LAST_ROWID, _MAX_RECENT_CHECKPOINTS),
        )
        rows += [row for row in reversed(recent) if row[0] in missing and row[1] is not None]
    return {row[0]: str(row[1]) for row in rows}


# --- showing ------------------------------------------------------------------------------------------------


def in_progress(steps: Sequence[StepInProgress], now: datetime) -> Cell:
    """Show the oldest running step and its age, for example `charge 14m, attempt 3 of 12 +2`.

    `+2` counts the other running steps. The attempt is left out if it is the first.
    """
    if not steps:
        return EMPTY
    step = steps[0]
    if not step.step_name:
        # Without a step name, the task is between steps, or in a checkpoint on a worker of an earlier
        # release.
        own = [frame for frame in step.stack if frame.own] or step.stack
        return ((f"{printable(own[-1].function)}() {ago(step.since, now)}", FAINT),) if own else EMPTY
    again = f", {attempt_of(step.attempt, step.attempts)}" if step.attempt and step.attempt > 1 else ""
    others = f" +{len(steps) - 1}" if len(steps) > 1 else ""
    return (
        (Name(printable(step.step_name)), "cyan"),
        (f" {ago(step.since, now)}", ""),
        (again, "yellow"),
        (others, FAINT),
    )


MIN_SAMPLE_SECONDS: Final = 3.0
"""Minimum time, in seconds, over which a rate of progress is measured. A shorter sample is too noisy."""

_SILENT_SECONDS: Final = 60.0
"""Seconds without a progress report after which the age of the last report is shown."""

_MAX_ESTIMATE_SECONDS: Final = 1e9


def share(progress: Progress) -> float | None:
    """How much is done, from 0 to 1; None if there is no total."""
    if not progress.total or progress.total <= 0:
        return None
    return min(max(progress.done / progress.total, 0.0), 1.0)


def percent(progress: Progress) -> str:
    """How much is done, in at most five characters: `41%`, or `1234` without a total."""
    part = share(progress)
    return compact(int(progress.done)) if part is None else f"{int(part * 100)}%"


def in_list(task: TaskRow, width: int = 6, *, thin: bool = False) -> Cell:
    """Show a task's progress in a list: the share of awaited children that ended, its own report, or its steps.

    `thin` is for the screen, where a task that has not started shows no progress.
    """
    if task.remaining is not None and task.remaining.total:
        ended, total = task.remaining.total - task.remaining.count, task.remaining.total
        return (*_bar(ended / total, width, thin=thin), (f" {100 * ended // total:>3}%", ""))
    if task.progress is None:
        if thin and task.started_at is None and not task.steps_done:
            return cell(NOTHING, FAINT)
        return cells.progress(task, width, thin=thin)
    part = share(task.progress)
    if part is None:
        return cell(f"{percent(task.progress)} done")
    return (*_bar(part, width, thin=thin), (f" {percent(task.progress):>4}", ""))


def _bar(part: float, width: int, *, thin: bool = False) -> Cell:
    return cells.progress_bar(int(part * 10_000), 10_000, width, cells.STYLES[State.RUNNING], thin=thin)


def per_second(attempt: AttemptRow, earlier: Progress | None = None) -> float | None:
    """Return a run's units of progress per second, since the `earlier` report or else since the run began.

    Return None if the rate is unknown, as for an interrupted run, whose count includes work done before.
    """
    last = attempt.progress
    if last is None or last.at is None:
        return None
    if earlier is not None and earlier.at is not None:
        seconds = (last.at - earlier.at).total_seconds()
        if seconds >= MIN_SAMPLE_SECONDS:
            return max(last.done - earlier.done, 0) / seconds
    if attempt.interrupted or attempt.started_at is None:
        return None
    seconds = (last.at - attempt.started_at).total_seconds()
    return last.done / seconds if seconds >= MIN_SAMPLE_SECONDS else None


def progress_line(
    detail: TaskDetail, now: datetime, earlier: Progress | None = None, width: int = 20
) -> Cell:
    """Show the latest run's reported progress: bar, counts, rate, time left and note. It is empty without a report."""
    attempt = detail.attempts[-1] if detail.attempts else None
    if attempt is None or attempt.progress is None or attempt.state == State.COMPLETED:
        return ()
    last, speed = attempt.progress, per_second(attempt, earlier)
    part = share(last)
    pieces = [*_bar(part, width, thin=True), (" ", "")] if part is not None else []
    total = f" of {_number(last.total)}" if last.total is not None else " done"
    pieces.append((f"{_number(last.done)}{total}", "bold"))
    if part is not None:
        pieces.append((f"  {percent(last)}", ""))
    if attempt.state == State.RUNNING:
        silent = (now - last.at).total_seconds() if last.at is not None else 0.0
        if speed and not detail.worker_gone:
            left = max((last.total - last.done) / speed, 0.0) if last.total is not None else 0.0
            # Hide the rate once a run that stopped reporting should have finished, because the rate is then
            # stale.
            if silent < max(_SILENT_SECONDS, left, 1 / speed):
                pieces.append((f"   {rate(speed)}/s" if speed >= 1 else f"   {rate(speed * 60)}/min", ""))
                if 0 < left < _MAX_ESTIMATE_SECONDS:
                    pieces.append((f"   {duration(float(int(left) or 1))} left", ""))
        if silent >= _SILENT_SECONDS:
            pieces.append((f"   reported {ago(last.at, now)} ago", "yellow"))
    if last.note:
        pieces.append((f"   {printable(last.note)}", "cyan"))
    return tuple(pieces)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value == int(value) else f"{value:,.1f}"
