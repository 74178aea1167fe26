"""The extension point through which `dura.testing` and dry runs observe and alter a run.

A claim of a real worker has no policy.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar, NoReturn, Protocol

from dura.app.replay.placeholders import Placeholder
from dura.base.clock import monotonic
from dura.records.step_outcomes import History, Stored
from dura.store.waits.waits import Look, Wait


class DryStore(Protocol):
    """Makes up the answers of the store in a dry run, in which `StoreAccess.change` writes nothing."""

    def history(self) -> History:
        """Return what the task's earlier runs have stored."""

    def retrying_steps(self) -> Sequence[str]:
        """Return the steps that have begun and have no outcome."""

    def find_step(self, step: str) -> Stored | None:
        """Return an outcome for a step that has none, or None if its function is really to be called."""

    def keep(self, step: str, outcome: Stored) -> Stored:
        """Record a call's outcome in memory, and return it."""

    def resolve_waits(self, wanted: Sequence[Wait], *, parks: bool | None) -> Look:
        """Return outcomes for waits, instead of parking the run."""

    def pretend_spawn(self, step: str) -> None:
        """Observe a new spawn or map between the steps."""

    def ask_again(self, step: str, *, has_changed: bool) -> NoReturn:
        """Stop the run, because it would discard the answer to a question."""

    def set_aside(self, step: str, why: str) -> NoReturn:
        """Stop the run, because it would reject a message."""


class Policy:
    """Watches one run, and may change what it does. Subclasses override what they need."""

    is_dry: ClassVar[bool] = False
    """Whether this is a dry run, in which no hook is called and dura logs nothing."""

    def open_store(self) -> DryStore | None:
        """Return what takes the place of the store in a dry run, or None for a real run."""
        return None

    def note_run(self, run: object) -> None:
        """Receive the `Execution` that this policy watches, before the task's function is called."""

    def note_call(self, name: str, what: str, arguments: object) -> None:
        """Observe a call that the task's function makes through dura.

        `what` is the kind of call as error messages name it, such as `step`, `sleep` or `task`.
        """

    def note_failure(self, step: str | None, error: BaseException) -> None:
        """Note that an attempt has failed. `step` is None if it has failed between the steps."""

    def placeholder(self, used: Callable[[], NoReturn]) -> Placeholder:
        """Return a stand-in for the result of a call that the replay has skipped.

        The stand-in calls `used` if the task's function tries to use it as a value.
        """
        return Placeholder(used)

    def note_need(self, name: str) -> None:
        """Observe that the task's function needs the result of the call `name`, which the replay has skipped."""

    def note_missing(self, error: Exception) -> None:
        """Observe that the task's function has used a detail of a replayed exception that dura had not stored."""

    def note_held(self, name: str, finished: str) -> None:
        """Observe, in a dry run, that a worker would not make the new call `name` ahead of the step `finished`."""

    def note_declared(self, name: str) -> None:
        """Observe that the function calls a map with `new=True`."""

    def note_unfit(self, error: Exception) -> None:
        """Observe that the run ends because the current code cannot read a stored value as its declared type."""

    def is_free(self, step: str) -> bool:  # noqa: ARG002
        """Whether a step is exempt from its rate limit. The name `RATE_STEP` means the task's own rate limit."""
        return False

    def stopwatch(self) -> float:
        """Return the monotonic time in seconds. An async run uses this clock to time how long its function is idle."""
        return monotonic()

    def may_await_input(self) -> bool:
        """Whether an async task's coroutines may be waiting for I/O that dura cannot see, such as a socket."""
        return True
