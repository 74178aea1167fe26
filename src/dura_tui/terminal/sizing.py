"""A screen that tells each widget of every change of its size.

Textual sends `Resize` to the widgets whose sizes differ from those in its map of the screen. But after
scrolling, or after a hidden widget was refreshed, it renews that map as soon as anybody asks for a size. The
next layout then finds no difference, so a table that was just shown would never choose its columns, and would
stay blank.

This module uses Textual's private compositor. If a release renames its parts, the screen behaves as Textual's
own does.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from textual.geometry import Size
from textual.screen import Screen
from textual.widget import Widget

Result = TypeVar("Result")


class SizingScreen(Screen[Result]):
    """A screen that compares widget sizes between layouts itself, so that no `Resize` event is missed."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._told_sizes: dict[Widget, Size] = {}
        compositor: Any = vars(self).get("_compositor")
        if hasattr(compositor, "reflow") and hasattr(compositor, "_full_map"):
            compositor.reflow = partial(self._reflow_and_compare, compositor, compositor.reflow)

    def _reflow_and_compare(
        self, compositor: Any, reflow: Callable[..., Any], *args: Any, **options: Any
    ) -> Any:
        changes = reflow(*args, **options)
        sizes = {widget: place.region.size for widget, place in vars(compositor)["_full_map"].items()}
        resized: set[Widget] = getattr(changes, "resized", set())
        resized.update(widget for widget, _ in sizes.items() - self._told_sizes.items())
        self._told_sizes = sizes
        return changes
