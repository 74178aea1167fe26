"""Everything that a pool writes for the monitor while it runs, and what it does for tasks that no worker holds."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from dura.errors import StoreError
from dura.workers.deadline_watch import DeadlineWatch
from dura.workers.journal import write_journals
from dura.workers.offering import Offering
from dura.workers.recorder import Recorder
from dura.workers.registration import Registration
from dura.workers.slot_keeper import SlotKeeper
from dura.workers.slow_steps import SlowSteps
from dura.workers.worker import WorkerOptions

if TYPE_CHECKING:
    from dura.workers.async_runs import AsyncRuns


class Reporter:
    """Keeps a pool's registration, and writes the slow steps, the progress and the logs of its runs, and the series of their names."""

    def __init__(
        self,
        options: WorkerOptions,
        worker_ids: Sequence[str],
        lock_suffix: str,
        async_runs: AsyncRuns | None = None,
    ) -> None:
        self.registration = Registration(options, worker_ids, lock_suffix)
        self._engine = options.engine
        self._slow_steps = SlowSteps(options)
        self._async_runs = async_runs
        self._recorder = Recorder(options.engine)
        self._offering = Offering(options.engine, frozenset(options.runnable_names))
        self._deadlines = DeadlineWatch(options.engine, options.handlers)
        self._slots = SlotKeeper(options)

    def report(self) -> None:
        """Write what has changed; call it about once a second. What cannot be written now is left to the next call."""
        with suppress(StoreError):
            self._slow_steps.look()
            write_journals(self._engine)
            self.registration.renew(None if self._async_runs is None else self._async_runs.blockage())
            self._offering.turn()
            self._recorder.turn()
        with suppress(StoreError):
            self._deadlines.turn()
        with suppress(StoreError):
            self._slots.turn()
