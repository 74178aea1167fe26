"""Gives an undo step the application's context variables as they were at its registration.

An undo step runs after the task's function and its decorators have returned, and have reset what they had set.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any, Final

from dura.app.declaring.steps import Undo

_OWN: Final = "dura_"
"""The name prefix of dura's own context variables.

They are not restored for undo steps, because their values belong to the replay, which has ended by then.
"""


def application_variables() -> dict[ContextVar[Any], Any]:
    """Return the context variables that are set now, without dura's own."""
    return {each: value for each, value in copy_context().items() if not each.name.startswith(_OWN)}


@contextmanager
def variables_of(undo: Undo) -> Iterator[None]:
    """For the duration of the block, restore the context variables that were set when `undo` was registered."""
    tokens = [variable.set(value) for variable, value in (undo.variables or {}).items()]
    try:
        yield
    finally:
        for token in tokens:
            token.var.reset(token)
