"""What pools say about themselves, and about the steps that they execute."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Final

BLOCKED_SECONDS: Final = 5.0
"""How long an event loop may be blocked before that is a problem."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StackFrame:
    """A call that has not returned. The values of its variables are never stored."""

    path: str
    line: int
    function: str
    code: str
    """The line of source; empty if the worker could not read it."""
    own: bool
    """Whether it is the application's code, and not that of a library or of Python."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepInProgress:
    """A step whose function is executing. Quick steps are not recorded."""

    step_name: str
    """Empty for the code between the steps."""
    since: datetime | None
    attempt: int | None = None
    attempts: int | None = None
    """How many attempts the step has."""
    stack: tuple[StackFrame, ...] = ()
    """The outermost call first; empty unless the step takes long, or an operator has asked."""
    stack_at: datetime | None = None
    sleep_seconds: float | None = None
    """The length of the `asyncio.sleep` that it was in then."""
    logged_at: datetime | None = None
    """When its run last logged a line during the step. It is stored every 15 seconds."""


@dataclass(frozen=True, kw_only=True, slots=True)
class BlockedLoop:
    """An event loop that runs none of its async tasks, because one of them does not await anything."""

    since: datetime | None
    task_id: str | None
    """The task that blocks it, if the pool could tell."""
    stack: tuple[StackFrame, ...]


@dataclass(frozen=True, kw_only=True, slots=True)
class PoolRow:
    """The workers of one process, as they registered when they started."""

    pool_id: str
    host: str
    pid: int
    version: str
    """Of dura."""
    presence: str
    """`alive`, `stopped` if it has said so, `gone` if it ended without that, or `unknown`."""
    worker_ids: tuple[str, ...]
    """Each runs one ordinary task at a time."""
    concurrency: int | None
    """How many async tasks it runs at once; None if it runs none."""
    queues: tuple[str, ...] | None
    """None if it serves all."""
    task_names: tuple[str, ...]
    async_names: tuple[str, ...]
    """Those of them that are async."""
    schedules: tuple[str, ...]
    started_at: datetime | None
    stopped_at: datetime | None
    blocked: BlockedLoop | None = None

    def serves(self, queue: str) -> bool:
        """Whether it takes the tasks of a queue."""
        return self.queues is None or queue in self.queues


def living(pools: Iterable[PoolRow]) -> list[PoolRow]:
    """The pools that are not known to have ended."""
    return [pool for pool in pools if pool.presence in ("alive", "unknown")]


@dataclass(frozen=True, kw_only=True, slots=True)
class RegisteredTask:
    """A kind of task, as the newest pool that knows it has registered it."""

    name: str
    queue: str
    """Where its definition spawns it."""
    priority: int
    form: str | None
    """JSON text: its parameters as they are stored, as an object of `dura.forms`. None for a handler of the engine."""
    about: str
    """The first line of its docstring."""
    served: bool
    """Whether a pool that knows it is alive."""
    app: str | None = None
    """Where its application is imported from, as `MODULE:APP`; None if that is not known."""
