"""Calls the `ended` hooks of a task, once its end is committed."""

from __future__ import annotations

from functools import partial

from dura.app.handle import failure_of
from dura.app.running.run import TaskRun
from dura.errors import EngineError
from dura.log import logger_of
from dura.states import State
from dura.store.lifecycle.lookup import has_ended_in
from dura.store.operations.task_info import full_info
from dura.workers import django_connections

logger = logger_of("dura.app")


def report_after_settling(run: TaskRun) -> None:
    """Let the worker call `report_end` when it has stored the outcome that the handler returns."""
    notes = run.claim.notes

    def report() -> None:
        notes.after_settling = None  # The notes live as long as the claimed task, to which the run refers.
        report_end(run)

    if run.definition.app.hooks.ended:
        notes.after_settling = report


def report_end(run: TaskRun) -> None:
    """Call the hooks, if the task has ended with this claim, and they have not been called."""
    hooks = run.definition.app.hooks.ended
    if not hooks or run.is_reported:
        return
    task, read = run.claim.task, run.engine.database.read
    try:
        if not read(partial(has_ended_in, run_id=task.run_id, token=task.claim_token)):
            return
        info = read(partial(full_info, task_id=task.task_id))
    except EngineError as unreadable:
        logger.warning(
            "%s: the hooks for the end of task %s are not called: %s", task.name, task.task_id, unreadable
        )
        return
    if run.is_reported:
        return  # By the thread that has ended the run at its timeout, or by the one that hung.
    run.is_reported, error = True, None
    if info.state == State.FAILED:
        error = run.error or failure_of(task.name, task.task_id, info.state, info.failure_reason)
    # The thread of an async task's hooks serves the store otherwise, and must not keep a connection.
    release = django_connections.close if run.definition.is_async else django_connections.renew
    for hook in hooks:
        try:
            hook(run.context, info, error)
        except (Exception, SystemExit):
            logger.exception("%s: a hook has failed after the end of task %s", task.name, task.task_id)
    release()
