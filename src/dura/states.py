"""The states of tasks and runs, and which of them are final.

A task and its latest run are always in the same state, changed in the same transaction.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class State(StrEnum):
    """The state of a run and its task."""

    PENDING = "pending"
    """Claimable now. Entered by spawn, retry, an event, a due time, a reclaim or an operator's wake."""
    RUNNING = "running"
    """Held by a worker until its lease expires. Entered by claim."""
    SLEEPING = "sleeping"
    """Parked until a time or an event; `SleepCause` says which. Holds no worker."""
    COMPLETED = "completed"
    """The handler returned. Final."""
    FAILED = "failed"
    """For a run: this attempt failed. For a task: no attempt is left. Final unless an operator requeues the task."""
    CANCELLED = "cancelled"
    """Stopped by a caller. Final unless an operator requeues the task."""


LIVE: Final = (State.PENDING, State.RUNNING, State.SLEEPING)
"""States from which a task can still move by itself."""

TERMINAL: Final = (State.COMPLETED, State.FAILED, State.CANCELLED)
"""States in which a task stays until an operator requeues it or cleanup removes it."""


class SleepCause(StrEnum):
    """Why a run sleeps, and therefore what ends its sleep."""

    DELAY = "delay"
    """Spawned with `available_after`; due at that time."""
    BACKOFF = "backoff"
    """The attempt before it failed; due after the retry strategy's delay."""
    EVENT = "event"
    """A step waits for an event; ends with the event or at the step's deadline."""
    SLEEP = "sleep"
    """A step sleeps durably; due at the step's deadline."""
    DEFERRED = "deferred"
    """The worker that claimed it has no handler of its name; another worker may."""


WAKEABLE: Final = (SleepCause.DELAY, SleepCause.BACKOFF, SleepCause.DEFERRED)
"""Sleeps that an operator may end early; the other two belong to a step's own deadline."""


class OutcomeKind(StrEnum):
    """What a step's stored outcome is. A plain value has no kind."""

    FAILURE = "failure"
    """The step has failed for good."""
    UNDO_FAILURE = "undo_failure"
    """An undo step has failed for good."""
    TIMEOUT = "timeout"
    """A wait has reached its deadline."""
    ANSWER = "answer"
    """The answer to a question."""
    MESSAGE = "message"
    """A message that the step has received."""
    SPAWN = "spawn"
    """The id of a task that the function has spawned."""
    STEP_SPAWN = "step_spawn"
    """The id of a task that was spawned inside a step."""
    RESULT = "result"
    """The end of another task that has completed, or was removed."""
    FAILED_RESULT = "failed_result"
    """The end of another task that has failed or was cancelled."""
    GROUP = "group"
    """`map` has begun to spawn its tasks."""
    GROUP_RESULT = "group_result"
    """All of them have completed."""
    FAILED_GROUP = "failed_group"
    """All of them have ended, and some did not complete."""
    CANCELLED = "cancelled"
    """An async function has cancelled the call."""
    TIMER = "timer"
    """A timer of asyncio has fired between the steps of an async function."""
    WRITE = "write"
    """What a call between the steps has returned that changes the store, such as `emit` or `cancel`."""
