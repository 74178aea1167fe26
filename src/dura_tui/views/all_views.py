"""Makes views. Loading them all takes about as long as starting the monitor, so it is done after the first screen is shown."""

from __future__ import annotations

from collections.abc import Iterable
from pkgutil import resolve_name

from dura_tui.settings.view_specs import VIEWS
from dura_tui.views.view import View


def make_views(names: Iterable[str] = VIEWS) -> dict[str, View]:
    """New views, by name, which is also their id."""
    return {name: resolve_name(f"dura_tui.views.{VIEWS[name].drawn_by}")(id=name) for name in names}
