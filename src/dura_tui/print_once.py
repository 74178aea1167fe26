"""Prints one snapshot of a store as tables or JSON, for `--once` and `--json`. Never imports Textual."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from dura.filters import parse
from dura.filters.formatter import why_nothing
from dura.monitor.format.json_output import problem_document, status_document
from dura.monitor.format.print_tables import Page
from dura.monitor.format.table import Table, together, want_all
from dura.monitor.lists.store.state import NAMESPACES
from dura.monitor.lists.tasks.events_and_approvals import APPROVALS, EVENTS
from dura.monitor.lists.tasks.failures import FAILURE_GROUPS
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES, SLEEPING
from dura.monitor.lists.tasks.tasks import AGE_ORDERS
from dura.monitor.problems.collect import headline, signed, verdict, with_verdict
from dura.monitor.problems.problem import Problem, Severity
from dura.monitor.store_summary import summary
from dura.records import TASK_SORTS, Snapshot, Want
from dura_tui.settings.bookmarks import InvalidBookmark
from dura_tui.settings.view_registry import VIEW_FILTERS, VIEWS

_BESIDE_OVERVIEW: Final = (LEASES, SLEEPING, EVENTS, NAMESPACES, FAILURE_GROUPS, APPROVALS)
"""Tables that are added to the overview's JSON output, but not to its text output."""

_ALWAYS_IN_JSON: Final = (
    "hidden", "read_seconds", "waiting", "waiting_capped", "waiting_questions", "audit_page", "chosen",
    "entry", "event", "event_waits", "failed_tasks", "finished_steps", "found", "known", "removable", "state",
    "task", "template",
)  # fmt: skip
"""Snapshot fields that every document has, whichever view it is for. They are empty if not read."""


def _tables(view: str | None) -> tuple[Table[Any], ...]:
    """Return the tables that are printed for a view, or the tables of all views if `view` is None."""
    if view is not None:
        return VIEWS[view].tables
    return tuple(dict.fromkeys(table for each in VIEWS.values() for table in each.tables))


def want_for(view: str | None, line: str = "", sort: str = "") -> Want:
    """Return what to read from the store: 200 rows per table of a view, or 20 rows of every table without one.

    Args:
        view: The view's name, or None for all views.
        line: The text of `--filter`.
        sort: The text of `--sort`.

    Raises:
        InvalidBookmark: There is no such view, or it cannot be printed with this filter or order.
        InvalidFilter: The filter is not valid for this view.
    """
    if view is None:
        return with_verdict(want_all(_tables(None), 20))
    if view not in VIEWS:
        raise InvalidBookmark(f"there is no view {view!r}: use one of {', '.join(VIEWS)}")
    sort = AGE_ORDERS.get(sort, sort) if view == "tasks" else sort
    if sort and (view != "tasks" or sort.removeprefix("-") not in TASK_SORTS):
        raise InvalidBookmark(
            f"in printed output, --sort works only for the tasks view, with one of {', '.join(TASK_SORTS)}"
        )
    filtered = VIEW_FILTERS.get(view)
    if line and (filtered is None or filtered.on_screen):
        others = [name for name, each in VIEW_FILTERS.items() if not each.on_screen]
        raise InvalidBookmark(
            f"the view {view!r} cannot be filtered in printed output: --filter works only for "
            f"{', '.join(others)}"
        )
    where = parse(line, filtered.fields) if filtered else ()
    want = want_all(_tables(view), 200, where)
    if want.tasks is not None and sort:
        want = replace(want, tasks=replace(want.tasks, sort=sort))
    return with_verdict(together(want_all(_BESIDE_OVERVIEW, 20), want)) if view == "overview" else want


def why_empty(snapshot: Snapshot, view: str | None, line: str) -> tuple[str, ...]:
    """Return hints on why the valid filter `line` matched no rows, or nothing if it matched some."""
    filtered = VIEW_FILTERS.get(view or "")
    if filtered is None or _tables(view)[0].records(snapshot):
        return ()
    return why_nothing(parse(line, filtered.fields), filtered.fields)


def as_document(
    snapshot: Snapshot, view: str | None = None, alerts: Sequence[Problem] = ()
) -> dict[str, Any]:
    """Return the JSON document for one view or all views. The raised `alerts` are added to its problems."""
    tables = (*_tables(view), *(_BESIDE_OVERVIEW if view == "overview" else ()))
    parts = [part for table in tables for part in table.parts]
    if snapshot.throughput is not None:
        parts.append("throughput")
    always = {name: getattr(snapshot, name) for name in _ALWAYS_IN_JSON}
    document = status_document(snapshot, *dict.fromkeys(parts), **always)
    # Alerts are warnings, so they are inserted before the notices, which have the lowest severity.
    place = sum(problem["severity"] != Severity.NOTICE for problem in document["problems"])
    document["problems"][place:place] = map(problem_document, alerts)
    return document


def print_lists(snapshot: Snapshot, view: str | None = None, alerts: Sequence[Problem] = ()) -> None:
    """Print the store's problems, the raised `alerts`, and the tables of one view or of all views."""
    page = Page()
    lines = [signed(alert) for alert in alerts]
    if view in (None, "overview"):
        judged = verdict(snapshot, snapshot.taken_at)
        if alerts and judged[0] == headline(snapshot, snapshot.taken_at):
            lines += judged[1:]
        else:
            lines = judged + lines
    page.lines(lines)
    if lines:
        page.line()
    page.facts(summary(snapshot))
    tables = _tables(view)
    page.tables(tables, snapshot)
    if view is not None and not any(table.records(snapshot) for table in tables):
        page.heading(tables[0].title)
        page.line((tables[0].empty, ""))
