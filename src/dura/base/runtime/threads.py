"""Starts threads for the application's code, and keeps blocking calls off the application's event loops."""

import sys
import threading
from collections.abc import Callable
from contextvars import Context
from threading import Thread
from typing import Any, Final
lazy import asyncio

from dura.errors import InvalidRunState

borrowed_loops: Final[dict[asyncio.AbstractEventLoop, Any]] = {}
"""Maps each application-owned event loop on which a pool runs tasks to dura's wrapper for that loop.

Only `workers/aio/event_loop.py` changes this dict.
"""


def new_thread(name: str, function: Callable[..., object], *args: object) -> Thread:
    """Return a daemon thread for running the application's code. It inherits no context variables."""
    # Look up `threading.Thread` on each call. gevent replaces the class, and `join` of the original class
    # then never returns.
    return threading.Thread(target=Context().run, args=(function, *args), name=name, daemon=True)


def is_on_borrowed_loop() -> bool:
    """Whether the calling code executes on an event loop that `aworkers` uses."""
    try:
        return bool(borrowed_loops) and sys.modules["asyncio"].get_running_loop() in borrowed_loops
    except RuntimeError:  # This thread runs no loop.
        return False


def refuse_to_block(instead: str, seconds: float | None = None) -> None:
    """Raise `InvalidRunState` if a blocking wait would stall the event loop on which tasks run.

    Args:
        instead: The call that the error recommends.
        seconds: How long the caller would block, or None for no limit. A wait of 0 seconds is allowed.
    """
    if (seconds is None or seconds > 0) and is_on_borrowed_loop():
        raise InvalidRunState(f"this call would block the event loop on which tasks run. Use `{instead}`.")
