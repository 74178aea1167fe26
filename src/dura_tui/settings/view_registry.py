"""Every view of the monitor: keys, tabs, filters, bookmarks and `--once` are all made from this table.

Nothing here loads Textual. The class that draws a view is named, and loaded after the first screen.
"""

from dataclasses import dataclass
from typing import Any, Final

from dura.filters.fields import TASK_FIELDS
from dura.monitor.format.table import Table
from dura.monitor.lists.store.audit import AUDIT
from dura.monitor.lists.store.queues import COUNTS, QUEUES
from dura.monitor.lists.store.schedules import SCHEDULES
from dura.monitor.lists.store.state import NAMESPACES
from dura.monitor.lists.store.workers import WORKERS
from dura.monitor.lists.tasks.events_and_approvals import APPROVALS, EVENTS
from dura.monitor.lists.tasks.failures import FAILED_ATTEMPTS, FAILURE_GROUPS
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES, SLEEPING
from dura.monitor.lists.tasks.tasks import TASKS


@dataclass(frozen=True, slots=True)
class ViewFilter:
    """Describes the filter of a view: the fields that it accepts, and what free text is matched against."""

    fields: tuple[str, ...]
    text: str
    """A description of what free text in the filter matches, such as "part of a queue's name"."""
    example: str = ""
    on_screen: bool = False
    """Whether the view filters its rows itself instead of in the query. `--once` cannot use such a filter."""

    @property
    def placeholder(self) -> str:
        """The hint that the filter input shows while it is empty."""
        return f"{self.example}, or {self.text}" if self.example else self.text


@dataclass(frozen=True, slots=True, kw_only=True)
class ViewSpec:
    """Describes one view of the monitor, such as Tasks or Audit, without importing the class that draws it."""

    name: str
    key: str = ""
    help: str
    drawn_by: str = ""
    """The class that draws the view, as `module:Class` in `dura_tui.views`."""
    tables: tuple[Table[Any], ...]
    """The tables that `--once` prints for this view."""
    filter: ViewFilter | None = None
    part_of: str = ""
    """The view that shows these contents on the screen, if they are a view of their own only in print."""

    @property
    def place(self) -> str:
        """The name of the view that opens for this name."""
        return self.part_of or self.name

    @property
    def label(self) -> str:
        """The view's title, as its tab shows it."""
        return self.name.capitalize()


_RUN_FIELDS: Final = (
    "name",
    "queue",
    "id",
    "key",
    "error",
    "step",
    "age",
    "attempts",
    "parent",
    "meta",
    "param",
)
_OF_A_TASK: Final = "part of a name, id, key or parameter"

TABS: Final = (
    ViewSpec(
        name="overview",
        key="1",
        help="problems, queues, and what is running",
        drawn_by="overview:OverviewView",
        tables=(COUNTS, QUEUES, WORKERS, FAILED_ATTEMPTS),
    ),
    ViewSpec(
        name="queues",
        key="2",
        help="the backlog and throughput of each queue",
        drawn_by="queues:QueuesView",
        tables=(QUEUES,),
        filter=ViewFilter((), "part of a queue's name", on_screen=True),
    ),
    ViewSpec(
        name="leases",
        key="3",
        help="worker processes, their tasks and their leases",
        drawn_by="live_tasks.leases:LeasesView",
        tables=(LEASES,),
        filter=ViewFilter((*_RUN_FIELDS, "worker"), _OF_A_TASK, "name:import_* worker:web1* attempts>1"),
    ),
    ViewSpec(
        name="sleeping",
        key="4",
        help="questions, awaited events and due times",
        drawn_by="live_tasks.sleeping:SleepingView",
        tables=(SLEEPING,),
        filter=ViewFilter(
            (*_RUN_FIELDS, "event"),
            "part of a task, a question or an event",
            "name:import_* event:approved*",
        ),
    ),
    ViewSpec(
        name="tasks",
        key="5",
        help="all tasks, with filters and sorting",
        drawn_by="simple_lists:TasksView",
        tables=(TASKS,),
        filter=ViewFilter(TASK_FIELDS, _OF_A_TASK, "state:failed name:import_* age>5m"),
    ),
    ViewSpec(
        name="failures",
        key="6",
        help="failed attempts, grouped by error or by step",
        drawn_by="failures:FailuresView",
        tables=(FAILURE_GROUPS, FAILED_ATTEMPTS),
        filter=ViewFilter(
            (
                "name",
                "queue",
                "state",
                "id",
                "key",
                "error",
                "age",
                "ended",
                "acknowledged",
                "attempts",
                "parent",
                "meta",
                "param",
            ),
            _OF_A_TASK,
            "error:timeout acknowledged:no",
        ),
    ),
    ViewSpec(
        name="state",
        key="7",
        help="namespaces, keys and values",
        drawn_by="state:StateView",
        tables=(NAMESPACES,),
        filter=ViewFilter((), "part of a key, in any namespace", on_screen=True),
    ),
)
"""The views that have a tab, from left to right."""

VIEW_SPECS: Final = (
    *TABS,
    ViewSpec(
        name="events",
        key="8",
        help="events that are awaited or were emitted",
        drawn_by="simple_lists:EventsView",
        tables=(EVENTS,),
        filter=ViewFilter((), "part of an event's name"),
    ),
    ViewSpec(
        name="schedules",
        key="h",
        help="when each schedule is due, and its tasks",
        drawn_by="simple_lists:SchedulesView",
        tables=(SCHEDULES,),
        filter=ViewFilter((), "part of a schedule name or task name"),
    ),
    ViewSpec(
        name="audit",
        key="a",
        help="who did what to which task, when and why",
        drawn_by="simple_lists:AuditView",
        tables=(AUDIT,),
        filter=ViewFilter(
            ("actor", "action", "target"), "part of a task or a reason", "actor:ann action:requeue"
        ),
    ),
)
"""The views that the monitor draws."""

_PARTS: Final = (
    ViewSpec(
        name="approvals",
        help="questions and events that tasks wait for",
        part_of="sleeping",
        tables=(APPROVALS,),
        filter=ViewFilter(
            (*_RUN_FIELDS, "event"), "part of a question or an event's name", "name:refund_* queue:mail"
        ),
    ),
    ViewSpec(
        name="workers",
        help="which workers are alive, and what each runs",
        part_of="leases",
        tables=(WORKERS,),
        filter=ViewFilter((), "part of a worker's id", on_screen=True),
    ),
)

VIEWS: Final = {view.name: view for view in (*VIEW_SPECS, *_PARTS)}
"""Every name that `--view` and the finder take. `ViewSpec.place` says which view it opens."""

VIEW_FILTERS: Final = {view.name: view.filter for view in VIEWS.values() if view.filter is not None}
"""The filter of each view, by view name. The overview and a task's page have no filter."""
