"""Defines `DurableEngine`, the low-level interface to a store, which has one method per operation."""

from __future__ import annotations

from dura.engine.maintenance import MaintenanceCalls
from dura.engine.messages import MessageCalls
from dura.engine.operators import OperatorCalls
from dura.engine.scheduling import SchedulingCalls
from dura.engine.state import StateCalls
from dura.engine.steps import StepCalls
from dura.engine.tasks import TaskCalls
from dura.errors import (
    EngineError,
    InvalidRunState,
    LeaseLost,
    TaskCancelledError,
    TaskNotFound,
    WorkflowSuspended,
)
from dura.records import ClaimedTask, FailureInfo, TaskInfo, TaskRef
from dura.retry import RetryStrategy

__all__ = [
    "ClaimedTask",
    "DurableEngine",
    "EngineError",
    "FailureInfo",
    "InvalidRunState",
    "LeaseLost",
    "RetryStrategy",
    "TaskCancelledError",
    "TaskInfo",
    "TaskNotFound",
    "TaskRef",
    "WorkflowSuspended",
]


class DurableEngine(
    TaskCalls, StepCalls, OperatorCalls, MessageCalls, SchedulingCalls, StateCalls, MaintenanceCalls
):
    """The layer on which `Dura` is built. Use `app.engine`, or create one with `DurableEngine(path)`.

    A *handler* is the function that carries out a task. A *run* is a numbered row in the store, and a task
    gets a new run when a step or the task is retried, and at a `ctx.restart` or a requeue. A worker *claims*
    a run that is due in order to work on it. The claim lasts for a limited time, which is its *lease*. When
    the lease expires, another worker may *reclaim* the run, and continues it under the same number.

    Every call that changes something is one transaction, and returns after the commit. The exceptions are
    `cleanup` and `requeue_children`, which work in several short transactions. Any call can raise
    `InvalidValue` for a bad argument, or `StoreError` if the store cannot be used. Times are in UTC. The
    engine does not read type annotations. Its values are plain JSON, so a tuple comes back as a list.

    **Claims.** `run_id` and `claim_token` are fields of the `ClaimedTask` that a worker holds. The engine
    uses the token to refuse calls from a worker that has lost its claim, and raises `LeaseLost`. Inside a
    handler, the engine finds the token in a context variable, so you can leave it out. On another thread,
    pass the token, or run in a copy of the handler's context with `contextvars.copy_context().run`. Without
    either, the engine checks only that the run is running, even if another worker has taken it over.

    **The audit.** `actor` is the name of the person or program that makes a change. If you pass it, the call
    writes an entry into the audit, in the same transaction as the change. You can pass `reason` only together
    with `actor`. The parameters that begin with `seen_` keep you from acting on outdated information. If what
    you saw has changed since, the call raises `ActionRefused` and changes nothing.

    **State.** The state is a collection of JSON values that outlive tasks, and cleanup never removes it. Each
    value is stored under a `key` within a `namespace`. You can read the namespaces that begin with `dura.`,
    but not write to them.

    **Threads, forks and signals.** Any number of threads may share an engine, and a forked process may go on
    using it. Do not call the engine in a signal handler, because that can deadlock. Set a `threading.Event`
    there, and do the work elsewhere. If Ctrl-C interrupts a call, the call takes effect either completely or
    not at all, and it may take effect a moment after the interruption. If the call was claiming a run, that
    run is given back. You can go on using the engine afterwards.
    """
