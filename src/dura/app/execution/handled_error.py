"""Tells which exception a call was made to handle, also on the thread to which a coroutine has passed the call."""

import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

_handled_by_caller: Final[ContextVar[BaseException | None]] = ContextVar("dura_handled", default=None)
"""The exception that a coroutine was handling when it passed a call to this thread, or None.

`sys.exception()` cannot show it here, because that only covers the current thread.
"""


def handled_error() -> BaseException | None:
    """Return the exception that the calling code is handling, if any."""
    error = sys.exception()
    return _handled_by_caller.get() if error is None else error


def with_handled[**P, R](call: Callable[P, R]) -> Callable[P, R]:
    """Wrap `call` so that it can tell, on another thread, which exception the caller is handling now.

    Use it with `asyncio.to_thread`.
    """
    handled = sys.exception()

    def on_thread(*args: P.args, **kwargs: P.kwargs) -> R:
        _handled_by_caller.set(handled)
        return call(*args, **kwargs)

    return on_thread
