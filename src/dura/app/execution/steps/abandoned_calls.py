"""Tracks the calls that have overrun a timeout or a deadline, and makes later steps wait for them.

Python cannot interrupt a thread. So a call that overruns its timeout or the task's deadline is "abandoned":
the store records that the call is still executing, and later that it has returned. Undo steps wait a limited
time for that return. The function of a task without a context is tracked in the same way after its timeout,
under the step name `BETWEEN_STEPS`.

A "supervised" process is a worker process that a supervisor can kill. An abandoned call ends with that
process at the latest, so undo steps and the step's next attempt wait until the call has really ended.
"""

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from dura.app.definitions.step_options import StepCall
from dura.app.execution.execution import Execution
from dura.app.execution.store_access import read_history
from dura.base.clock import add_seconds, monotonic
from dura.base.log import logger_of
from dura.db.concurrency.pool_ids import pool_number
from dura.db.transaction import Transaction
from dura.errors import EngineError
from dura.records.step_outcomes import Attempts, Entry, History, Provenance
from dura.store.operators import requeue
from dura.store.steps import step_attempts

logger = logger_of("dura.app")

ABANDONED_SECONDS: Final = 10.0
"""Seconds after its abandonment for which undo steps, `on_exit` steps or a task's retry wait for a call."""

_ASK_AGAIN_SECONDS: Final = 1.0
"""Seconds that a task sleeps before it checks again whether an abandoned call has ended."""

_POLL_SECONDS: Final = 0.05

_PROGRAMS_SECONDS: Final = 2.0
"""Seconds that a supervisor may need to kill the subprocesses that a dead worker process has left behind."""


def record_abandoned(run: Execution, step: str) -> None:
    """Record that a call of the step was abandoned and is still executing. A store error is only logged."""
    run.steps.note_abandoned()
    holder, seconds = run.holder, None
    if run.supervision is not None:
        run.supervision.note_abandoned((holder, step), run.claim.task, step)
        seconds = run.supervision.seconds_to_end
    _record(run, step, lambda tx: step_attempts.abandon(tx, holder, step, seconds))


def note_late_return(run: Execution, step: str, late: Entry, provenance: Provenance | None = None) -> None:
    """Record that an abandoned call has returned. A store error is only logged.

    Args:
        run: The execution.
        step: The step's original name, from before any rename.
        late: The step's outcome, if the late result is to be stored. Otherwise, its outcome is None.
        provenance: What is stored with that result about the step's code.
    """
    supervision = run.supervision
    note = partial(
        requeue.record_late_return,
        task_id=run.task_id,
        row=step,
        late=late,
        provenance=provenance,
        is_supervised=supervision is not None,
    )
    if supervision is not None:
        supervision.note_return((run.holder, step))
    if not _record(run, step, note) and supervision is not None:
        # The return was not recorded, so the task stays blocked until the supervisor ends this process.
        supervision.note_abandoned((run.holder, step), run.claim.task, step)


def may_be_held_back(run: Execution, step: StepCall) -> bool:
    """Whether the step might have to wait for an abandoned call, judged without reading the store."""
    return _may_be_supervised(run, step) or (step.is_exit and _may_exist(run))


def held_back_until(run: Execution, step: StepCall | None, known: History | None = None) -> str | None:
    """Return the time at which to check again if `step` must wait for an abandoned call, or else None.

    Only calls in supervised processes count here, because a supervisor will end those by killing the
    process. An ordinary step waits only for its own earlier call. An undo step or `on_exit` step waits
    for any such call of its task.

    Args:
        run: The execution.
        step: The step that is about to be called, or None to wait for any such call of the task.
        known: The task's history, if the caller has it. By default, it is read from the store.
    """
    if run.is_dry or not _may_be_supervised(run, step):
        return None
    return run.store.guarded(_until, run, step, known)


def abandoned_steps(run: Execution, known: History | None = None) -> dict[str, str]:
    """Return the names of abandoned steps that may still be executing, each with the time of abandonment.

    Calls in supervised processes are left out, because `held_back_until` handles them. `known` is the
    task's history, which is read from the store by default.
    """
    return {} if run.is_dry else run.store.guarded(_unsupervised, run, known)


def abandoned_in_other_task(
    run: Execution, task_id: str, known: History
) -> tuple[str | None, dict[str, str]]:
    """Return when to check the abandoned calls of another task again, and what `executing` returns for it.

    The time is None if the calls have ended, or their time is up. `known` is that task's history.
    """
    executing = abandoned_steps(run, known)
    until = run.store.guarded(_until, run, None, known, task_id)
    return until or (next_check(run, executing) if executing else None), executing


def next_check(run: Execution, executing: Mapping[str, str]) -> str | None:
    """Return the time at which to check the abandoned calls again, or None if their time is up.

    They are waited for until `ABANDONED_SECONDS` after the latest call was abandoned. `executing` maps each
    step that may still be executing to the time at which it was abandoned.
    """
    now = run.database.now()
    has_time = now < add_seconds(max(executing.values()), ABANDONED_SECONDS)
    return add_seconds(now, _ASK_AGAIN_SECONDS) if has_time else None


def wait_for_abandoned(run: Execution, step: StepCall) -> None:
    """Before an `on_exit` step, block until the task's abandoned calls end, for up to `ABANDONED_SECONDS`.

    This keeps the cleanup from running beside a step that has timed out. The wait is also bounded by the
    monotonic clock, because the store's clock may be a fake one.
    """
    if not (step.is_exit and _may_exist(run)):
        return
    latest = monotonic() + ABANDONED_SECONDS
    while (executing := abandoned_steps(run)) and monotonic() < latest:
        if next_check(run, executing) is None:
            return
        time.sleep(_POLL_SECONDS)


def _may_exist(run: Execution) -> bool:
    counted = list(run.replay.history.attempts.values())
    return run.steps.has_abandoned or any(each.abandoned for each in counted)


def _may_be_supervised(run: Execution, step: StepCall | None) -> bool:
    if run.steps.has_abandoned and run.supervision is not None:
        return True
    return bool(_supervised(run, run.replay.history, step))


def _supervised(run: Execution, known: History, step: StepCall | None) -> dict[str, Attempts]:
    found = {name: each for name, each in known.attempts.copy().items() if each.abandoned_until}
    if not found or step is None or step.is_exit or run.holder.undoing:
        return found
    return {name: each for name, each in found.items() if name in step.names}


def _until(run: Execution, step: StepCall | None, known: History | None, task_id: str = "") -> str | None:
    calls = _supervised(run, known or read_history(run.claim), step)
    if any(_may_execute(run, task_id or run.task_id, *each) for each in calls.items()):
        return add_seconds(run.database.now(), _ASK_AGAIN_SECONDS)
    return None


def _may_execute(run: Execution, task_id: str, step: str, counted: Attempts) -> bool:
    """Whether an abandoned call in a supervised process may still be executing. Its subprocesses count too."""
    database = run.database
    worker, until = counted.abandoned_by or "", counted.abandoned_until or ""
    lives, now = _lives(run, counted), database.now()
    if lives is False and until > add_seconds(now, _PROGRAMS_SECONDS):
        # The process has died, so record that here. Its supervisor would do so too, but may also be dead.
        database.write(lambda tx: step_attempts.record_death(tx, task_id, step, worker, _PROGRAMS_SECONDS))
    return lives or now < until


def _unsupervised(run: Execution, known: History | None) -> dict[str, str]:
    known, found = known or read_history(run.claim), {}
    for step, counted in known.attempts.items():
        if counted.abandoned and counted.abandoned_at is not None and not counted.abandoned_until:
            has_succeeded = step in known.outcomes and known.outcomes[step].kind is None
            if (lives := _lives(run, counted)) or (lives is None and not has_succeeded):
                found[step] = counted.abandoned_at
    return found


def _lives(run: Execution, counted: Attempts) -> bool | None:
    """Whether the pool that abandoned a call is still alive, or None if that is unknown."""
    pool = pool_number(counted.abandoned_by or "")
    return None if pool is None else run.database.living([pool]).get(pool)


def _record(run: Execution, step: str, operation: Callable[[Transaction], None]) -> bool:
    write = partial(run.database.write, operation)
    try:
        if run.supervision is None:
            write()
        else:
            run.store.retry_during_outage(step, write)
    except EngineError as error:
        logger.warning(
            "%s: cannot record whether step %r of task %s is still running: %s",
            *(run.claim.task.name, step, run.task_id, error),
        )
        return False
    return True
