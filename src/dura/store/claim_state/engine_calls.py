"""What a handler that calls `DurableEngine` itself has done under its claim. A `Dura` app tracks its own steps.

A step cache saves the read before a step that has not run yet. A cache is valid for a short time, and only while
the "claims version" is unchanged. That number changes whenever this process may have ended a claim, or stored a
step for another claim.
"""

from collections.abc import Iterable
from dataclasses import field
from time import monotonic
from typing import Final

from dura.base.runtime.lazy_dataclass import dataclass

CACHE_SECONDS: Final = 0.05
"""Seconds for which a step cache is valid, unless this process changes the claims version earlier."""


@dataclass(slots=True)
class StepCache:
    """The names of all steps that a task had used when a transaction last found its claim valid."""

    steps: set[str]
    version: int
    """The claims version before the transaction that filled this cache."""
    until: float
    """When the cache expires, on the monotonic clock."""


@dataclass(slots=True, eq=False, repr=False)
class EngineCalls:
    """The checkpoints and waits of one handler."""

    cache: StepCache | None = None
    may_cache: bool = True
    last_kept: object = None
    """A marker that is replaced whenever a step result is stored, so that `cache_steps` can detect a race."""
    in_checkpoint: str = ""
    """The step whose function `engine.checkpoint` is calling. It is empty if there is none, or it is unknown."""
    returned: dict[str, str | None] = field(default_factory=dict)
    """The steps whose outcomes the engine has returned to the handler, each with the event that it waited for."""
    signalled: bool = False
    """Whether `WorkflowSuspended` was raised."""
    check_at: float = 0.0
    """The monotonic time from which `raise_if_cancelled` may read the store again."""

    def knows_unused(self, step: str, version: int) -> bool:
        """Return whether the step cache is still valid and shows that `step` has not been used."""
        cache = self.cache
        return (
            cache is not None
            and version == cache.version
            and step not in cache.steps
            and monotonic() < cache.until
        )

    def cache_steps(self, steps: Iterable[str], *, version: int, last_kept: object) -> None:
        """Cache the used steps that a read has found, unless a step result was stored since the read began."""
        if self.may_cache and last_kept is self.last_kept:
            self.cache = StepCache(set(steps), version, monotonic() + CACHE_SECONDS)
        # Check again instead of holding a lock, because a process forked at this moment would inherit the
        # held lock.
        if last_kept is not self.last_kept:
            self.cache = None

    def add_step(self, step: str, *, version: int) -> None:
        """Add a stored step to the cache, and extend the cache's life, since the write proved the claim valid."""
        self.last_kept = object()
        cache = self.cache
        if cache is not None:
            cache.steps.add(step)
            if version == cache.version:
                cache.until = monotonic() + CACHE_SECONDS

    def forget_steps(self) -> None:
        """Discard the step cache, so that the next step reads the store."""
        self.cache = None

    def stop_caching(self) -> StepCache | None:
        """Hand the cache over to a handler that tracks its steps itself."""
        cache, self.cache, self.may_cache = self.cache, None, False
        return cache

    def note_in_checkpoint(self, step: str) -> None:
        """Record that the function of `step` is being called or, with an empty string, that it has ended."""
        self.in_checkpoint = step

    def note_returned(self, step: str, event: str | None) -> None:
        """Record that the handler has received the outcome of a step. Only the first `event` is kept."""
        self.returned.setdefault(step, event)

    def note_signalled(self) -> None:
        """Record that `WorkflowSuspended` is being raised."""
        self.signalled = True

    def note_check(self, next_at: float) -> None:
        """Record that `raise_if_cancelled` has read the store, and when it may do so again."""
        self.check_at = next_at
