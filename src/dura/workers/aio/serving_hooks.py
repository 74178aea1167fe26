"""Opens an event loop's `serving` hooks before the first run that needs them, and closes them at its end.

Each hook has its own asyncio task from start to end, since task groups and cancel scopes must be exited in
the task that entered them. If a hook fails on a pool's loop, an outage begins (`capacity`). The hook is
then retried in the background, so no run has to wait for that.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import Context
from inspect import isasyncgenfunction
from itertools import count
from typing import Any, Final

from dura.base.log import logger_of
from dura.errors import InvalidValue, PoolFailed, shown
from dura.retry import deferral_seconds
from dura.workers.capacity import HookOutage
from dura.workers.exception_text import message_of

logger = logger_of("dura.workers")

OPEN_SECONDS: Final = 60.0
"""How long a hook may take to reach its `yield`."""

CLOSE_SECONDS: Final = 3.0
"""Total seconds that the hooks may take to close. It is short because a supervisor may soon kill the process."""


class ServingHooks:
    """The `serving` hooks that are open on one event loop. Only the loop's thread may use this object."""

    def __init__(self) -> None:
        self.are_skipped = False
        """Whether `open` does nothing, because the hooks are already open on another loop."""
        self.outage: HookOutage | None = None
        """The object that tracks hook failures for the loop's pool, or None if the loop has no pool."""
        self._hooks: dict[Callable[..., Any], _Hook] = {}
        self._retrying: asyncio.Task[None] | None = None
        self._is_closing = False

    def __bool__(self) -> bool:
        return bool(self._hooks)

    async def open(self, methods: Sequence[Callable[..., Any]]) -> None:
        """Open the hooks that are not open yet. Concurrent callers share one attempt.

        Raises:
            PoolFailed: A hook has failed, or takes too long. The next call tries again.
        """
        for method in () if self.are_skipped else methods:
            hook = self._hooks.get(method)
            if hook is None or hook.task.done():
                hook = self._hooks[method] = _Hook(method)
            if (error := await asyncio.shield(hook.opened)) is not None:
                message = f"the hook {hook.name} failed to start: {type(error).__name__}: {message_of(error)}"
                self._note_failure(methods, message, error)
                raise PoolFailed(message) from error
        if self.outage is not None and self.outage.error is not None:
            logger.info("the `serving` hooks started successfully; this pool accepts all its tasks again")
            self.outage.end()

    async def close(self) -> None:
        """Close the hooks, the innermost first. Their errors are logged."""
        deadline = asyncio.get_running_loop().time() + CLOSE_SECONDS
        self._is_closing = True
        if self._retrying is not None:
            self._retrying.cancel()
        while self._hooks:
            _, hook = self._hooks.popitem()
            await hook.close(deadline - asyncio.get_running_loop().time())

    def _note_failure(
        self, methods: Sequence[Callable[..., Any]], message: str, error: BaseException
    ) -> None:
        if (outage := self.outage) is None or self._is_closing:
            return
        if outage.error != message:
            logger.error(
                "%s. This pool will retry the hook. Until the hook starts, only other workers can run the "
                "tasks that need it.",
                message,
                exc_info=error,
            )
        if outage.error is None:
            if self._retrying is not None:
                # The previous outage may have ended because a run of undo steps opened the hooks. Its retry
                # loop would then still be sleeping, so cancel it.
                self._retrying.cancel()
            self._retrying = Context().run(asyncio.create_task, self._retry(methods))
        outage.note_failure(message)

    async def _retry(self, methods: Sequence[Callable[..., Any]]) -> None:
        for failures in count():
            await asyncio.sleep(deferral_seconds(failures))
            with suppress(PoolFailed):
                await self.open(methods)
                return


class _Hook:
    """Runs one hook in its own asyncio task, which opens the hook and keeps it open until `close`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        loop = asyncio.get_running_loop()
        self.name = getattr(method, "__qualname__", None) or shown(method)
        self.opened: asyncio.Future[BaseException | None] = loop.create_future()
        """A future that resolves to None when the hook is open, or to the exception that kept it from opening."""
        self._closing = asyncio.Event()
        # Use an empty context, so that the hook does not inherit the variables of whichever run needs it
        # first.
        self.task = Context().run(loop.create_task, self._serve(method))
        self._timer = Context().run(loop.call_later, OPEN_SECONDS, self._give_up)

    async def close(self, seconds: float) -> None:
        self._timer.cancel()
        self._closing.set()
        if not self.opened.done():
            self.task.cancel()
        await asyncio.wait({self.task}, timeout=max(seconds, 0))
        if self.task.cancel():
            logger.warning(
                "the hook %s did not shut down within %g s, so it is being cancelled",
                self.name,
                CLOSE_SECONDS,
            )

    async def _serve(self, method: Callable[..., Any]) -> None:
        try:
            manager = asynccontextmanager(method)() if isasyncgenfunction(method) else method()
            if not isinstance(manager, AbstractAsyncContextManager):
                raise InvalidValue(
                    "a `serving` hook must be an `async def` that yields once, or return an async context "
                    f"manager, not {type(manager).__name__}"
                )
            async with manager:
                if not self.opened.done():
                    self.opened.set_result(None)
                    await self._closing.wait()
        except GeneratorExit:
            raise
        except BaseException as error:
            if not self.opened.done():
                self.opened.set_result(error)
            elif not isinstance(error, asyncio.CancelledError):
                logger.exception("the hook %s failed after it had started", self.name)

    def _give_up(self) -> None:
        if not self.opened.done():
            self.opened.set_result(
                TimeoutError(f"the hook did not reach its `yield` within {OPEN_SECONDS:g} s")
            )
            self.task.cancel()
