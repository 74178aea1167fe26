"""A live store to try the monitor on, with a real worker pool. Only the work inside the handlers is pretended, by waiting."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dura.lazy import lazy_exports

# The monitor's own process needs only `process`, and must not wait for the engine and the shop to load.
if TYPE_CHECKING:
    from dura_tui.demo.store import DemoStore
else:
    __getattr__ = lazy_exports(__name__, {"store": ("DemoStore",)})

__all__ = ["DemoStore"]
