"""All views. Loading them takes about as long as starting the monitor, so it is done after the first screen is shown."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from dura_tui.views.audit import AuditView
from dura_tui.views.events import EventsView
from dura_tui.views.failures import FailuresView
from dura_tui.views.overview import OverviewView
from dura_tui.views.queues import QueuesView
from dura_tui.views.runs import ApprovalsView, LeasesView, SleepingView
from dura_tui.views.schedules import SchedulesView
from dura_tui.views.state import StateView
from dura_tui.views.tasks import TasksView
from dura_tui.views.view import View
from dura_tui.views.workers import WorkersView

KINDS: Final[dict[str, Callable[..., View]]] = {
    "overview": OverviewView,
    "leases": LeasesView,
    "sleeping": SleepingView,
    "tasks": TasksView,
    "events": EventsView,
    "state": StateView,
    "failures": FailuresView,
    "approvals": ApprovalsView,
    "workers": WorkersView,
    "queues": QueuesView,
    "audit": AuditView,
    "schedules": SchedulesView,
}
"""The views by name, which is also their id."""


def make_views(names: Iterable[str] = KINDS) -> dict[str, View]:
    """New views, by name."""
    return {name: KINDS[name](id=name) for name in names}
