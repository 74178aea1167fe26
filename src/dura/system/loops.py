"""The kinds of event loops. On Windows, neither kind can do everything."""

from __future__ import annotations

import asyncio
import sys
import warnings
from contextlib import suppress
from typing import Any


def loop_class() -> type[asyncio.BaseEventLoop]:
    """The class of asyncio on which a new loop is based.

    Windows' selector loop has no subprocesses, and at most 512 sockets. Its proactor loop has no `add_reader`, so libraries such as
    psycopg tell their users to set the selector's policy.
    """
    if sys.platform == "win32":
        # Python 3.14 deprecates policies, and a later version will have none.
        with suppress(AttributeError), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            if isinstance(asyncio.get_event_loop_policy(), asyncio.WindowsSelectorEventLoopPolicy):
                return asyncio.SelectorEventLoop
        return asyncio.ProactorEventLoop
    return asyncio.SelectorEventLoop


def ensure_child_watcher() -> None:
    """Let asyncio's own loop start programs under a policy that has no child watcher, such as uvloop's.

    Before Python 3.14, that loop asks the policy for a watcher. Such a policy gets asyncio's default, which its own loops never use.
    """
    if sys.platform != "win32" and sys.version_info < (3, 14):
        policy: Any = asyncio.get_event_loop_policy()
        if (
            getattr(policy.get_child_watcher, "__func__", None)
            is asyncio.AbstractEventLoopPolicy.get_child_watcher
        ):
            policy.get_child_watcher = asyncio.DefaultEventLoopPolicy().get_child_watcher
