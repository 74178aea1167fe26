"""The live store of `dura-tui --demo`. Its workers are real, and its tasks simulate work by waiting."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dura.base.lazy import lazy_exports

# Import lazily: the monitor's own process needs only the module `process`, and should not have to load the
# engine and the demo's tasks.
if TYPE_CHECKING:
    from dura_tui.demo.store import DemoStore
else:
    __getattr__ = lazy_exports(__name__, {"store": ("DemoStore",)})

__all__ = ["DemoStore"]
