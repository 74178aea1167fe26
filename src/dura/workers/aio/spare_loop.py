"""Event loops for async code that is executed without a pool: in a test, or by a single worker."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import closing
from contextvars import ContextVar, copy_context
from typing import Any, Final, TypeVar, cast

from dura.workers.aio.event_loop import ObservedLoop, new_loop
from dura.workers.aio.left_runs import LeftRuns

R = TypeVar("R")


class SpareLoop:
    """Runs one coroutine after the other, each on a new loop. It keeps a loop on which a `serving` hook has opened, until `close`."""

    def __init__(self, *, skips_hooks: bool = False) -> None:
        self.left_runs = LeftRuns()
        self._skips_hooks = skips_hooks
        self._runner: asyncio.Runner | None = None

    @property
    def has_hooks(self) -> bool:
        """Whether it keeps a loop."""
        return self._runner is not None and bool(cast("ObservedLoop", self._runner.get_loop()).hooks)

    def run(self, coroutine: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine. The calling thread must have no running loop."""
        if self._runner is not None and self._runner.get_loop().is_running():
            # A task on that loop waits for this one. Opening its hooks again would replace its clients.
            with closing(SpareLoop(skips_hooks=self.has_hooks)) as other:
                return other.run(coroutine)
        self._runner = self._runner or asyncio.Runner(loop_factory=new_loop)
        cast("ObservedLoop", self._runner.get_loop()).hooks.are_skipped = self._skips_hooks
        try:
            return self._runner.run(coroutine, context=copy_context())
        finally:
            if not self.has_hooks:
                self.close()

    def close(self) -> None:
        """Close the hooks and the loop. The calling thread must have no running loop."""
        runner, self._runner = self._runner, None
        if runner is not None:
            with runner:
                if hooks := cast("ObservedLoop", runner.get_loop()).hooks:
                    runner.run(hooks.close())


shared_loop: Final[ContextVar[SpareLoop | None]] = ContextVar("dura_spare_loop", default=None)
"""That of the sandbox which executes the calling code."""


def run_without_pool(coroutine: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine on the sandbox's loop, or else on one that ends with it."""
    if (shared := shared_loop.get()) is not None:
        return shared.run(coroutine)
    with closing(SpareLoop()) as own:
        return own.run(coroutine)
