"""A provider makes applications use another store than their own. Sandboxes and dry runs use providers.

Without a provider, a `Dura` opens its path and waits for workers. Spawns and steps check inline whether
`of_process` is empty, so that this usual case costs them no function call.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, Final, Protocol
lazy from concurrent.futures import Future

lazy from dura.app.definitions.step_options import StepCall
lazy from dura.engine import DurableEngine
lazy from dura.errors import NotStorable, TaskFailed
lazy from dura.values.codecs.codec import Codec


class WaitsForTasks(Protocol):
    """Lets callers wait until a task has ended. `Endings` implements it, as do stand-ins that never block."""

    def future(self, task_id: str, after: int | None = None, /) -> Future[None]:
        """Return a future that is done when the task ends, or publishes a stream item numbered above `after`."""


class Provider(ABC):
    """Supplies each application's engine, and the object that reports when its tasks have ended.

    The argument `app` is always a `Dura`.
    """

    @abstractmethod
    def engine_of(self, app: Any) -> DurableEngine:
        """Return the value of `app.engine`."""

    @abstractmethod
    def endings_of(self, app: Any) -> WaitsForTasks:
        """Return the value of `app.endings`."""


class SandboxProvider(Provider):
    """A provider that has stores of its own, and runs their tasks. `dura.testing` implements it."""

    @abstractmethod
    def use(self, app: Any, engine: DurableEngine | None, endings: WaitsForTasks | None) -> None:
        """Override the application's engine and endings, as `app.use` does, but only until the sandbox ends."""

    @abstractmethod
    def write_on(self, app: Any, connection: object) -> Callable[[Callable[..., Any]], Any]:
        """Return the function by which `app.using` writes in the transaction of a connection."""

    @abstractmethod
    def note_write(self) -> bool:
        """Tell the sandbox that a write or commit may have made a task due. Return whether it ran any tasks."""

    @abstractmethod
    async def draining(self, call: Callable[[], Future[None]]) -> Future[None]:
        """Invoke `call`, which runs due tasks, without blocking an event loop that those tasks need."""

    @abstractmethod
    def skips_pauses(self) -> bool:
        """Return whether failed attempts are retried at once, without their backoff."""

    @abstractmethod
    def note_step(self, task_id: str, step: StepCall) -> None:
        """Tell the sandbox that a task is calling a step. The sandbox may replace the step's codec."""

    @abstractmethod
    def dump_refused(self, codec: Codec, result: Any, where: str, refusal: NotStorable) -> Any:
        """Return a substitute to store for a result that its codec rejected, or raise `NotStorable`."""

    @abstractmethod
    def note_failure(self, failed: TaskFailed) -> None:
        """Show the sandbox the `TaskFailed` that a handle is about to raise, so that it can replace the causes."""


of_process: Final[list[Provider]] = []
"""The providers that apply to all threads, with the innermost last."""

in_effect: Final[ContextVar[list[Provider]]] = ContextVar("dura_providers", default=of_process)
"""The providers that apply to the calling code. The last one gives applications their engines."""

context_of_run: Final[ContextVar[Any]] = ContextVar("dura_context", default=None)
"""The `ctx` of the task function that is executing.

Through it, `task.spawn()` and `handle.result()` find the run that they belong to.
"""

_is_postponed: Final = ContextVar("dura_writes_postponed", default=False)


@contextmanager
def for_process(provider: Provider) -> Iterator[None]:
    """Let a provider serve all threads during the block, except where `for_context` has set another."""
    # Keep a local reference: `dura replay` leaves this block at shutdown, when globals may be gone.
    installed = of_process
    installed.append(provider)
    try:
        yield
    finally:
        installed.remove(provider)


def for_context(provider: Provider) -> AbstractContextManager[object]:
    """Let a provider serve the current `contextvars` context during the block.

    Copies of the context that are made in the block keep the provider after the block has ended.
    """
    return in_effect.set([provider])


def of_sandbox() -> SandboxProvider | None:
    """Return the provider of the innermost sandbox, even during a dry run, or None outside of sandboxes."""
    for provider in of_process[::-1]:
        if isinstance(provider, SandboxProvider):
            return provider
    return None


def note_write() -> bool:
    """Let a sandbox in immediate mode run due tasks after a write or commit. Return whether any ran.

    This does nothing outside a sandbox, or inside `postponing`.
    """
    sandbox = of_sandbox()
    return sandbox is not None and not _is_postponed.get() and sandbox.note_write()


def postponing[**P, R](call: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Make a call, and keep the sandbox from running tasks after its writes.

    The caller reports those writes afterwards with `note_write`. This is not a context manager, since Ctrl-C
    could skip its exit, and the sandbox would never run a task by itself again.
    """
    before = _is_postponed.get()
    try:
        _is_postponed.set(True)
        return call(*args, **kwargs)
    finally:
        _is_postponed.set(before)
