"""Chooses an asyncio event loop class."""

import asyncio
import sys
import warnings
from contextlib import suppress


def loop_class() -> type[asyncio.BaseEventLoop]:
    """Return the asyncio class on which to base a new event loop.

    On Windows this follows the event loop policy. There, the selector loop has no subprocesses and at most
    512 sockets, while the proactor loop has no `add_reader`, so libraries such as psycopg tell their users to
    set the selector policy.
    """
    if sys.platform == "win32":
        # Policies are deprecated, and a later Python will have none.
        with suppress(AttributeError), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            if isinstance(asyncio.get_event_loop_policy(), asyncio.WindowsSelectorEventLoopPolicy):
                return asyncio.SelectorEventLoop
        return asyncio.ProactorEventLoop
    return asyncio.SelectorEventLoop
