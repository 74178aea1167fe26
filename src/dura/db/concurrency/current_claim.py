"""Tells a backend which task is executing, so that it can decide whether a write may wait; see `wait_for_store`."""

from contextvars import ContextVar
from typing import Any, Final

claim_variable: Final[ContextVar[Any]] = ContextVar("dura_current_claim", default=None)
"""The variable that `dura.store.claim_state.held_claim` exports as `current`, with its type."""


def note_transaction(count: int = 1) -> None:
    """Count a transaction of the executing task that may hold a lock of the store, or with -1 its end.

    The end of a transaction on the application's connection is never counted, because dura does not see it.
    """
    if (claim := claim_variable.get()) is not None:
        claim.handler.note_transaction(count)
