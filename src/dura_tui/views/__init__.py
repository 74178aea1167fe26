"""The monitor's views, each of which shows one list or page.

To start quickly, the monitor imports all views except the overview only after it has drawn the first screen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dura.base.lazy import lazy_exports

_MODULES: Final = {"all_views": ("make_views",), "detail": ("DetailView",), "filtered": ("FilteredView",)}

if TYPE_CHECKING:
    from dura_tui.views.all_views import make_views
    from dura_tui.views.detail import DetailView
    from dura_tui.views.filtered import FilteredView
else:
    __getattr__ = lazy_exports(__name__, _MODULES)

__all__ = ["DetailView", "FilteredView", "make_views"]
