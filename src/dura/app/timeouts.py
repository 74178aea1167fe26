"""Timeouts and deadlines of ordinary functions. Nothing can interrupt a thread, so its worker continues on another one."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import Thread, Timer, get_ident
from typing import Any

from dura.app.ended import report_end
from dura.app.retrying import Retry, step_failed
from dura.app.running.attempt import Attempt
from dura.app.running.run import Stop, TaskRun
from dura.errors import EngineError
from dura.log import logger_of
from dura.workers import django_connections

logger = logger_of("dura.app")


def limited(attempt: Attempt, seconds: float) -> Any:
    """`attempt.call()`. If that takes longer, the attempt fails, and what the function returns is ignored."""
    run, step, thread = attempt.run, attempt.step, get_ident()

    def fail() -> None:
        try:
            failed = step_failed(run, step, attempt.too_slow(seconds))
            if isinstance(failed, Retry):
                run.pause(*failed)
            else:
                run.keep(step.name, failed, step.was)
                run.pause()  # The next run gets `StepFailed`.
        finally:
            run.threads.leave(thread)

    def expire() -> None:
        if attempt.abandon(keeps_result=False):
            _go_on_without(run, fail)

    timer = Timer(seconds, expire)
    timer.daemon = True
    timer.start()
    try:
        return attempt.call()
    finally:
        timer.cancel()
        if attempt.is_abandoned:
            timer.join()  # The run is being settled there.


def end_at_deadline(run: TaskRun) -> None:
    """End a run that is still busy at its task's deadline. This does not block."""

    def fail() -> None:
        run.expire(in_step=bool(run.threads.busy))
        for thread, attempt in run.threads.busy.copy().items():
            if attempt.abandon(keeps_result=True):
                run.threads.leave(thread)

    Thread(target=_go_on_without, args=(run, fail), name="dura-deadline", daemon=True).start()


def _go_on_without(run: TaskRun, end: Callable[[], None]) -> None:
    """End the run, settle it once the steps on other threads have ended, and replace the function's thread."""
    try:
        with suppress(Stop):
            end()
        if (settlement := run.outcome()) is not None:
            run.claim.ended = True
            run.engine.settle(settlement)
            report_end(run)
    except EngineError as lost:
        # If the run is still this worker's, its lease runs out.
        logger.info("%s: task %s: %s", run.claim.task.name, run.task_id, lost)
    finally:
        run.stop()
        run.claim.ended = True
        if run.claim.abandon is not None:
            run.claim.abandon()
        django_connections.close()
        run.engine.close()
