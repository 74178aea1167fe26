"""Opens the store that the command line names, finds its tasks, and prints what was read as a table or as JSON.

Commands that only show something read through `Monitor`, so no file is created or changed.
"""

import re
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from time import sleep
from typing import Any, Final, Protocol

from dura.base.ids import named_key, pasted_id
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.store_address import is_server
from dura.base.system.files.std_streams import is_terminal
from dura.base.text.display import printable, size
from dura.cli.command import CommandFailed, Exit
from dura.cli.output import note, say
from dura.db.concurrency.lock_timeout import CONFIRM_SECONDS
from dura.errors import StoreError
lazy from dura.actions.perform import write_objection
lazy from dura.cli.complete_monitor import CompleteMonitor
lazy from dura.engine import DurableEngine
lazy from dura.monitor import Monitor
lazy from dura.monitor.format.format_values import is_cut, json_lines
lazy from dura.monitor.format.json_output import escaped, list_document, written
lazy from dura.monitor.format.print_tables import Page
lazy from dura.monitor.format.table import Table
lazy from dura.monitor.lists.tasks.tasks import MAX_CANDIDATES, MIN_ID_PART, ambiguous_id
lazy from dura.records import Snapshot, TaskDetail, TaskQuery, TaskRow, Want
lazy from dura.redaction import MARK, Redaction


def open_monitor(args: Namespace, *, complete: bool = True) -> Monitor:
    """Open a `Monitor` on the store that the command line names. It hides secrets unless `--reveal` is given.

    By default each read is complete or fails (see `Want.complete`), because commands and scripts act on what
    they read.
    """
    reveal = getattr(args, "reveal", False)
    kind = CompleteMonitor if complete else Monitor
    return kind(args.address, redaction=None if reveal else Redaction.from_environment())


@contextmanager
def open_engine(args: Namespace, *, writes: bool = True) -> Iterator[DurableEngine]:
    """Yield an engine on an existing store of the current version, and close it after the block.

    If `writes` is true, first check that this user may write to the store.
    """
    if writes:
        require_permission(args)
    engine = DurableEngine(
        args.address, busy_timeout_ms=int(args.lock_timeout * 1000), create=False, upgrade=False
    )
    with closing(engine):
        yield engine


def require_permission(args: Namespace, *, ask_server: bool = False) -> None:
    """Raise `StoreError` if this user may not write to the store, before any input is read or prompt shown.

    A PostgreSQL server is checked only with `ask_server`, because that takes another connection, and the
    server refuses the first write anyway.
    """
    server = None
    if ask_server and is_server(args.path):
        with open_monitor(args) as monitor:
            server = monitor.snapshot().file.server
    if (objection := write_objection(args.path, server)) is not None:
        said = objection if server is None else f"{args.path}: {objection}."
        raise StoreError(f"{said} Nothing was done.", path=args.path)


_PAGE: Final = 1_000
"""Number of tasks read per transaction. Paging lets writers checkpoint the write-ahead log in between."""

_CLAIM: Final = re.compile(r"(?s)(?P<run>.+)@(?P<token>\d{1,18})[^\w@]*")

type _TaskRow = TaskRow
"""Unlike a plain annotation, an alias does not load the monitor's records when a dataclass is defined."""


class Finder(Protocol):
    """The part of `Monitor` that `find_task` needs."""

    @property
    def path(self) -> str:
        """The store's name in messages."""

    def find_tasks(self, part: str, limit: int, /) -> tuple[TaskRow, ...]:
        """Return up to `limit` tasks whose ids contain `part`, or that it names by run id or `key=KEY`."""


@dataclass(frozen=True, slots=True)
class Found:
    """The task that a command-line argument named, with the run and the claim token that it named, if any."""

    task: _TaskRow
    run_id: str
    """The run to act on: the one that was named, or the task's latest."""
    claim_token: int | None = None
    """The token from an argument of the form `RUN@TOKEN`, or None."""


def find_task(monitor: Finder, part: str) -> Found:
    """Find the one task that an argument names: by a part of its id, a run's id, `RUN@TOKEN` or `key=KEY`.

    Raises:
        CommandFailed: No task matches, or several do; the message lists them.
    """
    if (key := named_key(part)) is not None:
        for task in monitor.find_tasks(part, 1):
            return Found(task, task.run_id)
        raise CommandFailed(f"{monitor.path} has no task with the key {key!r}; `dura tasks` lists the tasks")
    given, part = part, pasted_id(part)
    if len(part) < MIN_ID_PART:
        advice = _key_advice(monitor, given) or f"give at least {MIN_ID_PART} characters of the id"
        raise CommandFailed(f"{part!r} is too short for an id: {advice}", Exit.USAGE)
    if claim := _CLAIM.fullmatch(part):
        run_id = pasted_id(claim["run"])
        found = monitor.find_tasks(run_id, 2)
        if len(found) == 1 and run_id not in found[0].task_id:
            return Found(found[0], run_id, int(claim["token"]))
        raise CommandFailed(
            f"{monitor.path} has no run {run_id!r}; in {part!r}, the part before @ must be the whole id of "
            "a run"
        )
    found = monitor.find_tasks(part, MAX_CANDIDATES + 1)
    if not found:
        advice = _key_advice(monitor, given) or "`dura tasks` lists the tasks"
        raise CommandFailed(f"{monitor.path} has no task with {part!r} in its id; {advice}")
    if len(found) > 1:
        raise CommandFailed(ambiguous_id(part, found))
    task = found[0]
    return Found(task, task.run_id if part in task.task_id else part)


def matching_tasks(monitor: Monitor, query: TaskQuery) -> Iterator[TaskRow]:
    """Yield every task that matches, ignoring the query's limit. Read them all before acting on any.

    Raises:
        StoreError: Not all tasks can be read.
    """
    query = replace(query, limit=_PAGE)
    while True:
        page = monitor.snapshot(Want(tasks=query, complete=True)).tasks
        assert page is not None
        yield from page.tasks
        if page.next_page is None:
            return
        query = replace(query, after=page.next_page)


def _key_advice(monitor: Finder, given: str) -> str:
    """Return advice to write `key=...` if `given` is some task's idempotency key, or else an empty string."""
    as_key = f"key={given}"
    return f"to name the task by its task key, write {as_key!r}" if monitor.find_tasks(as_key, 1) else ""


_PAUSE: Final = 0.5
_MAX_REREADS: Final = int(CONFIRM_SECONDS / _PAUSE) + 1


def read_snapshot(args: Namespace, want: Want, *, complete: bool = True) -> Snapshot:
    """Read a snapshot of the store, and print a note if parts of it are truncated or hidden."""
    with open_monitor(args, complete=complete) as monitor:
        snapshot = monitor.snapshot(want)
        # Read again a few times if the write lock is held, to tell a stuck lock from one that was taken a
        # moment ago.
        for _ in range(_MAX_REREADS):
            if all(fault.confirmed for fault in snapshot.write_faults):
                break
            sleep(_PAUSE)
            snapshot = monitor.snapshot(want)
    note_missing(snapshot)
    return snapshot


def read_task(args: Namespace) -> tuple[TaskDetail, Snapshot]:
    """Return the details of the task that `args.id` names, and the snapshot that they came from."""
    with open_monitor(args) as monitor:
        task_id = find_task(monitor, args.id).task.task_id
        snapshot = monitor.snapshot(Want(task_id=task_id))
    if snapshot.task is None:
        raise CommandFailed(f"task {task_id} was removed from {args.path} while this command was reading it")
    return snapshot.task, snapshot


def note_missing(snapshot: Snapshot) -> None:
    """Print a note if parts of the snapshot were truncated, or secrets were hidden."""
    if snapshot.truncated:
        names = ", ".join(snapshot.truncated)
        note(f"note: reading reached a time or row limit, so these parts are incomplete: {names}")
    if snapshot.hidden:
        note(f"note: {MARK} replaces values that may be secret; --reveal shows them")


def show_list(args: Namespace, table: Table[Any]) -> Exit:
    """Read a list up to `--limit`, and print it."""
    return print_list(args, read_snapshot(args, table.want(args.limit, ())), table)


def print_list(args: Namespace, snapshot: Snapshot, table: Table[Any]) -> Exit:
    """Print a list as a table or as JSON."""
    if args.json:
        say_json(list_document(snapshot, *table.parts))
    elif table.records(snapshot):
        Page().table(table, snapshot)
    else:
        note(f"{args.path}: {table.empty}")
    return Exit.DONE


JSON_WIDTH: Final = 74
"""Objects and lists up to this width stay on one line."""

_LONG: Final = 32_000
"""A terminal gets only the beginning of a value that has more characters than this."""

_FIRST_LINES: Final = 40
_FIRST_CHARACTERS: Final = 2_000


def say_json(document: Any) -> None:
    """Print the result as one JSON document."""
    print(written(document, sys.stdout.encoding))


def value_lines(text: str) -> list[str]:
    """Format a stored JSON value as printable lines, which together are still valid JSON for that value."""
    return json_lines(escaped(text, sys.stdout.encoding), JSON_WIDTH)


def for_terminal(lines: list[str], whole: str = "") -> list[str]:
    """Return the lines of a stored value, truncated if the value is long and the output is a terminal.

    A truncated value ends with a line that says how to get the rest.

    Args:
        lines: The formatted value, before truncation.
        whole: The name of the call that returns the complete value. The last line mentions it if the value is
            so long that only its beginning was read from the store.
    """
    if sum(map(len, lines)) <= _LONG or not is_terminal(sys.stdout):
        return lines
    text = "\n".join(lines)
    shown = "\n".join(lines[:_FIRST_LINES])[:_FIRST_CHARACTERS]
    left_out = size(len(text[len(shown) :].encode(errors="replace")))
    if not is_cut(text):
        return [*shown.split("\n"), f"… {left_out} more; pipe the output or pass --json to get all of it"]
    rest = f", and {whole}() returns all of it" if whole else ""
    advice = f"pipe the output or pass --json to get the next {left_out}{rest}"
    return [*shown.split("\n"), f"… over {left_out} more; {advice}"]


def tell(args: Namespace, text: str, document: Any) -> None:
    """Print a command's result: the document with `--json`, and otherwise the text."""
    say_json(document) if args.json else say(printable(text))
