"""Reports the commits of Django and SQLAlchemy to the sandbox, so that immediate mode can run due tasks.

dura's own calls report their writes in the same way. An inner call cannot know whether the application's
transaction, with its hooks and signals, is over. So when calls that write or commit are nested, only the
outermost call is reported, just before it returns.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import wraps
from typing import Any, Final

from dura.app.declaring.providers import note_write, postponing

_COMMITS: Final = (
    ("django.db.transaction", "Atomic", "__exit__"),
    ("sqlalchemy.engine", "Transaction", "commit"),
    ("sqlalchemy.orm", "SessionTransaction", "commit"),
)
"""The module, class and name of each commit method to wrap. Modules that are not loaded yet are skipped."""


def watch_commits(stack: ExitStack) -> None:
    """Patch the commit methods of Django and SQLAlchemy to notify the sandbox, until `stack` is closed."""
    for module, cls, name in _COMMITS:
        if (owner := getattr(sys.modules.get(module), cls, None)) is None:
            continue
        if name in vars(owner):
            stack.callback(setattr, owner, name, vars(owner)[name])
        else:
            stack.callback(delattr, owner, name)
        setattr(owner, name, _reported(getattr(owner, name)))


def is_in_async_session() -> bool:
    """Whether the calling code runs in a greenlet of SQLAlchemy, and can therefore await with `await_only`."""
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and type(greenlet.getcurrent()).__module__.startswith("sqlalchemy.")


def _reported(commit: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(commit)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = postponing(commit, *args, **kwargs)
        note_write()
        return result

    return call
