"""How a run differs from a worker's: in a test of `dura.testing`, or in a dry run. A worker's claim has no policy."""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar, NoReturn

from dura.app.replay.placeholders import Placeholder
from dura.app.running.claimed import Owner
from dura.app.running.store import RunStore
from dura.clock import monotonic
from dura.current import CurrentClaim
from dura.engine import DurableEngine


class Policy:
    """Watches one run, and may change what it does. Subclasses override what they need."""

    is_dry: ClassVar[bool] = False
    """Whether the run only pretends, so that no hook is called and dura logs nothing."""

    def open_store(
        self, engine: DurableEngine, claim: CurrentClaim, owner: Callable[[], Owner | None]
    ) -> RunStore:
        """The run's way to the store."""
        return RunStore(engine, claim, owner)

    def note_run(self, run: object) -> None:
        """Note the `TaskRun` that this policy watches, before its function is called."""

    def note_call(self, name: str, what: str, arguments: object) -> None:
        """Note that the function makes a call. `what` is its kind, as messages name it: `step`, `sleep`, `task` and so on."""

    def note_failure(self, step: str | None, error: BaseException) -> None:
        """Note that an attempt has failed. `step` is None if it has failed between the steps."""

    def placeholder(self, used: Callable[[], NoReturn]) -> Placeholder:
        """What a skipped call returns."""
        return Placeholder(used)

    def note_need(self, name: str) -> None:
        """Note that the function uses the result of a call that was skipped."""

    def note_missing(self, error: Exception) -> None:
        """Note that the function uses a part of an exception that is not stored."""

    def note_unfit(self, error: Exception) -> None:
        """Note that the run ends because a stored value does not fit the code."""

    def is_free(self, step: str) -> bool:  # noqa: ARG002
        """Whether a step, or with `RATE_STEP` the task, need not pay under its rate."""
        return False

    def stopwatch(self) -> float:
        """The seconds by which an async run measures how long it has waited for the function."""
        return monotonic()

    def may_await_input(self) -> bool:
        """Whether a branch of an async function may be waiting for input that the run cannot see."""
        return True
