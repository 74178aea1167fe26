"""Commands that show what is in a store. They read through the monitor, so no file is made, changed or upgraded."""

from __future__ import annotations

import sys
from argparse import Namespace
from dataclasses import replace
from typing import Any, Final

from dura.cli.exits import CommandFailed, Exit
from dura.cli.find import find_task
from dura.cli.output import JSON_WIDTH, is_terminal, note, say, say_json, value_lines
from dura.display import number, plural, printable
from dura.monitor import Monitor
from dura.presentation import detail
from dura.presentation.cells import FAINT
from dura.presentation.documents import document, list_document, status_document
from dura.presentation.error import error_lines
from dura.presentation.family import family_progress
from dura.presentation.journal import latest_log, log_lines, progress_line
from dura.presentation.lists.audit import AUDIT
from dura.presentation.lists.events import EVENTS
from dura.presentation.lists.failures import FAILED_ATTEMPTS
from dura.presentation.lists.questions import QUESTIONS
from dura.presentation.lists.queues import COUNTS
from dura.presentation.lists.runs import LEASES, SLEEPING
from dura.presentation.lists.schedules import SCHEDULES, facts
from dura.presentation.lists.state import KEYS, NAMESPACES
from dura.presentation.lists.tasks import TASKS
from dura.presentation.lists.workers import WORKERS
from dura.presentation.summary import summary
from dura.presentation.table import Table
from dura.presentation.text import ago, at, failure_lines
from dura.presentation.verdict import with_verdict
from dura.records import Snapshot, StateRow, TaskPage, TaskQuery, Want
from dura.redaction import MARK, Redaction
from dura.shell import quoted, quoted_path

_PAGE: Final = 1_000
"""Tasks that are read at once."""


def open_monitor(args: Namespace) -> Monitor:
    """The monitor on the store that the command line names; it hides secrets unless `--reveal` is given."""
    reveal = getattr(args, "reveal", False)
    return Monitor(args.address, redaction=None if reveal else Redaction.from_environment())


def _read(args: Namespace, want: Want) -> Snapshot:
    with open_monitor(args) as monitor:
        snapshot = monitor.snapshot(want)
    _note_missing(snapshot)
    return snapshot


def _note_missing(snapshot: Snapshot) -> None:
    """Say what the snapshot leaves out."""
    if snapshot.truncated:
        names = ", ".join(snapshot.truncated)
        note(f"note: reading took too long, so there is more than is shown of: {names}")
    if snapshot.hidden:
        note(f"note: {MARK} stands for what may be secret; --reveal shows it")


def _show_list(args: Namespace, table: Table[Any]) -> Exit:
    return _print_list(args, _read(args, table.want(args.limit, ())), table)


def _print_list(args: Namespace, snapshot: Snapshot, table: Table[Any]) -> Exit:
    if args.json:
        say_json(list_document(snapshot, *table.parts))
    elif table.records(snapshot):
        # Loading `rich` takes longer than reading the store: only lists for people need it.
        from dura.presentation.printing import Page

        Page().table(table, snapshot)
    else:
        note(f"{args.path}: {table.empty}")
    return Exit.DONE


def status(args: Namespace) -> Exit:
    """Show how the store is doing, on one page."""
    limit = args.limit
    snapshot = _read(args, with_verdict(Want(leases=limit, sleepers=limit, awaited=limit, failures=limit)))
    if args.json:
        parts = ("leases", "sleepers", "awaited", "failures", "workers", "throughput")
        say_json(status_document(snapshot, *parts))
        return Exit.DONE
    from dura.presentation.printing import Page

    if snapshot.file.origin != "dura":
        note(f"note: to act on this store, run `dura upgrade {quoted_path(args.path)}` first")
    page = Page()
    page.verdict(snapshot)
    page.facts(summary(snapshot))
    page.tables((COUNTS, WORKERS, LEASES, SLEEPING, EVENTS, FAILED_ATTEMPTS), snapshot)
    return Exit.DONE


def tasks(args: Namespace) -> Exit:
    """List tasks."""
    query = TaskQuery(
        state=args.state,
        name=args.name,
        queue=args.queue,
        text=args.text,
        where=args.filter,
        sort=args.sort,
        limit=min(args.limit, _PAGE),
        after=args.after,
    )
    filtered = any((args.state, args.name, args.queue, args.text, args.filter, args.after))
    with open_monitor(args) as monitor:
        snapshot, page = _read_pages(monitor, query, args.limit)
    if page.tasks or args.json:
        _print_list(args, snapshot, TASKS)
    else:
        note(f"no task of {args.path} matches" if filtered else f"there are no tasks in {args.path}")
    _note_missing(replace(snapshot, truncated=()))
    if page.truncated:
        note("note: the search ended early; there may be more, or only the newest that match are in order")
    if page.next_page is not None:
        note(f"note: there are more: raise --limit, or --after {quoted(page.next_page)}")
    return Exit.NOT_DONE if filtered and not page.tasks else Exit.DONE


def _read_pages(monitor: Monitor, query: TaskQuery, limit: int) -> tuple[Snapshot, TaskPage]:
    """As many pages as the limit asks for, put together."""
    snapshot = monitor.snapshot(Want(tasks=query))
    page = snapshot.tasks or TaskPage(query=query, tasks=(), next_page=None)
    while page.next_page is not None and len(page.tasks) < limit:
        following = replace(query, limit=min(limit - len(page.tasks), _PAGE), after=page.next_page)
        more = monitor.snapshot(Want(tasks=following))
        if more.tasks is None:
            break
        page = replace(
            more.tasks, tasks=page.tasks + more.tasks.tasks, truncated=page.truncated or more.tasks.truncated
        )
        snapshot = replace(snapshot, hidden=snapshot.hidden or more.hidden)
    return replace(snapshot, tasks=page, truncated=("tasks",) if page.truncated else ()), page


def task(args: Namespace) -> Exit:
    """Show everything about one task."""
    with open_monitor(args) as monitor:
        task_id = find_task(monitor, args.id).task.task_id
        snapshot = monitor.snapshot(Want(task_id=task_id))
    _note_missing(snapshot)
    if snapshot.task is None:
        raise CommandFailed(f"task {task_id} was removed from {args.path} while it was looked up")
    if args.json:
        say_json(document(snapshot.task, taken_at=snapshot.taken_at))
    else:
        _print_task(snapshot, failures=args.failures, log=args.log)
    return Exit.DONE


def _print_task(snapshot: Snapshot, *, failures: int, log: int) -> None:
    from dura.presentation.printing import Page

    page, found, now = Page(), snapshot.task, snapshot.taken_at
    assert found is not None
    for line in detail.summary(found, now):
        page.line(*line)
    page.line(("task ", FAINT), (printable(found.task.task_id), ""))
    if progress := progress_line(found, now):
        page.line(*progress)
    if family := family_progress(found.family):
        page.line(*family)
    page.line()
    for line in (error := error_lines(found, now)):
        page.line(*line)
    if error:
        page.line()
    page.table(detail.FACTS, snapshot)
    failed = [attempt for attempt in found.attempts if attempt.failure_reason is not None]
    shown = failed[-failures:] if failures else []
    if failed:
        page.heading("Failures", f"the latest {len(shown)} of {number(len(failed))}; see --failures")
    for attempt in shown:
        page.line((f"attempt {attempt.attempt}", "bold"), (f"  {at(attempt.ended_at, now)}", FAINT))
        page.block(failure_lines(attempt.failure_reason or "", JSON_WIDTH), "red")
    logged = latest_log(found)
    if logged is not None and log:
        lines = log_lines(logged.log or "")
        page.heading(
            "Log",
            f"attempt {logged.attempt}, the last {number(min(log, len(lines)))} of {plural(len(lines), 'line')}; see --log",
        )
        for line in lines[-log:]:
            page.line(("  ", ""), *line)
    for title, value in (("Parameters", found.params), ("Result", found.result)):
        if value is not None:
            page.heading(title)
            page.block(value_lines(value))


def leases(args: Namespace) -> Exit:
    """List running runs by the end of their leases."""
    return _show_list(args, LEASES)


def sleeping(args: Namespace) -> Exit:
    """List sleeping runs by their due time."""
    return _show_list(args, SLEEPING)


def events(args: Namespace) -> Exit:
    """List awaited events with the runs that wait, and emitted events."""
    snapshot = _read(args, replace(EVENTS.want(args.limit, ()), events_like=args.like))
    _print_list(args, snapshot, EVENTS)
    return Exit.NOT_DONE if args.like and not (snapshot.awaited or snapshot.events) else Exit.DONE


def questions(args: Namespace) -> Exit:
    """List open questions."""
    return _show_list(args, QUESTIONS)


def schedules(args: Namespace) -> Exit:
    """List schedules. A terminal is too narrow for their words and next times, so these follow the list there."""
    snapshot = _read(args, Want(schedules=True))
    code = _print_list(args, snapshot, SCHEDULES)
    if snapshot.schedules and not args.json:
        from dura.presentation.printing import Page

        page = Page()
        for row in () if page.piped else snapshot.schedules:
            page.line()
            page.line((printable(row.name), "bold"))
            page.block(facts(row))
    return code


def state(args: Namespace) -> Exit:
    """List namespaces, or the keys of one, or print one value."""
    if args.namespace is None:
        return _show_list(args, NAMESPACES)
    snapshot = _read(args, Want(namespace=args.namespace, state_key=args.key, state_keys=args.limit))
    if not snapshot.state:
        name = (
            f"namespace {args.namespace!r}"
            if args.key is None
            else f"state {f'{args.namespace}/{args.key}'!r}"
        )
        raise CommandFailed(f"{args.path} has no {name}; `dura state` lists what there is")
    if args.key is not None:
        _print_value(args, snapshot, snapshot.state[0])
        return Exit.DONE
    _print_list(args, snapshot, KEYS)
    if len(snapshot.state) == args.limit and not args.json:
        note(f"note: these are the first {plural(args.limit, 'key')}; there may be more, see --limit")
    return Exit.DONE


def _print_value(args: Namespace, snapshot: Snapshot, row: StateRow) -> None:
    if args.json:
        say_json(document(row, taken_at=snapshot.taken_at))
        return
    for line in value_lines(row.value):
        say(line)
    if is_terminal(sys.stdout):
        note(f"{printable(row.key)}, written {ago(row.updated_at, snapshot.taken_at)} ago")


def audit(args: Namespace) -> Exit:
    """List what operators did, the latest first."""
    return _show_list(args, AUDIT)
