"""The command that shows how the store is doing."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from dura.cli import arguments
from dura.cli.command import Group, command
from dura.cli.exits import Exit
from dura.cli.output import note, say_json
from dura.cli.showing import read_snapshot
from dura.presentation.documents import status_document
from dura.presentation.lists.events import EVENTS
from dura.presentation.lists.failures import FAILED_ATTEMPTS
from dura.presentation.lists.queues import COUNTS
from dura.presentation.lists.runs import LEASES, SLEEPING
from dura.presentation.lists.workers import WORKERS
from dura.presentation.summary import summary
from dura.presentation.verdict import with_verdict
from dura.records import Want
from dura.shell import quoted_path


def _status_arguments(parser: ArgumentParser) -> None:
    arguments.limit(parser, "leases, sleeping runs, events and failures", 5)
    arguments.reveal(parser)


@command(
    name="status",
    group=Group.SHOW,
    summary="how the store is doing, on one page",
    about=(
        "Tasks by queue, name and state, runs that are ready, workers, the next leases to expire, the "
        "next sleeping runs to be due, awaited events, the latest failures, and the size of the file."
    ),
    arguments=_status_arguments,
    examples=("dura status orders.db", "dura status orders.db --json | jq .totals"),
)
def status(args: Namespace) -> Exit:
    """Show how the store is doing, on one page."""
    limit = args.limit
    snapshot = read_snapshot(
        args, with_verdict(Want(leases=limit, sleepers=limit, awaited=limit, failures=limit))
    )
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
