"""Actions that set and delete keys in the store's key-value state."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from dura.actions.request import By, Outcome, Request, Status

if TYPE_CHECKING:
    from dura.engine import DurableEngine


@dataclass(frozen=True, slots=True, kw_only=True)
class SetState(Request):
    """Set a key."""

    name = "set"

    value: Any
    merge: Callable[[Any], Any] | None = None
    """A function that computes the new value from the current one.

    If it is given, the action is carried out even if the key has changed since the operator saw it.
    """

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Set the value, or merge it into the present one."""
        target = self.target
        namespace, key = target.namespace or "", target.key or ""
        if self.merge is not None:
            engine.update_state(
                namespace=namespace, key=key, fn=self.merge, default=self.value, actor=actor, reason=reason
            )
        else:
            engine.set_state(
                namespace=namespace,
                key=key,
                value=self.value,
                actor=actor,
                reason=reason,
                seen_at=target.written_at,
            )
        return Outcome(f"set {target.title}")


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteState(Request):
    """Delete a key."""

    name = "delete"

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Delete the key. The request is skipped if the key does not exist."""
        target = self.target
        existed = engine.delete_state(
            namespace=target.namespace or "",
            key=target.key or "",
            actor=actor,
            reason=reason,
            seen_at=target.written_at,
        )
        if not existed:
            return Outcome(f"{target.title} no longer exists", Status.SKIPPED)
        return Outcome(f"deleted {target.title}")
