"""The commands that work on the whole store: cleanup, check, upgrade and copy."""

import os
from argparse import ArgumentParser, Namespace
from contextlib import closing
from datetime import datetime, timedelta
from typing import Final

from dura.base.clock import add_seconds, from_text, system_clock, to_text
from dura.base.states import TERMINAL
from dura.base.store_address import is_server, without_password
from dura.base.system.processes.signals import interrupting_on_stop
from dura.base.text.argument_parser import address
from dura.base.text.display import number, plural, printable, size
from dura.base.text.shell_quoting import quoted_path
from dura.cli import argument_types, arguments
from dura.cli.command import CommandFailed, Exit, command
from dura.cli.open_and_print import open_engine, open_monitor, require_permission, say_json, tell
from dura.cli.output import note, progress, say
from dura.db.tables.upgrade_rules import Upgrade
from dura.errors import StoreBusy, StoreError, StoreMoved, StoreNotFound
from dura.monitor import Monitor
from dura.monitor.format.json_output import document
from dura.parsing.durations import duration
from dura.records import Condition, Finding, Want
from dura.store.maintenance.integrity_check import COUNTERS, broken_rules
from dura.store.maintenance.retention import Cutoffs, stored_rules
lazy from dura.cli.cleanup_by_filter import remove_matching
lazy from dura.db.sqlite import backup
lazy from dura.db.tables.moved_marker import mark_of
lazy from dura.engine import DurableEngine, actor_of
lazy from dura.store.maintenance.copy_store import Copy, abort

_DEFAULT_AGE: Final = 30 * 86_400.0
"""The default of `--older-than`, in seconds.

It does not apply with `--filter`, so `is` is used to distinguish this object from an explicit `30d`.
"""

_NAMED: Final = 10


def _cleanup_arguments(parser: ArgumentParser) -> None:
    which = parser.add_mutually_exclusive_group()
    help_text = (
        "remove only tasks that ended more than DURATION ago, for example 90s, 15m or 12h (default 30d)"
    )
    arguments.add(which, "--older-than", "DURATION", help_text, argument_types.age, default=_DEFAULT_AGE)
    arguments.add(
        which,
        "--before",
        "TIME",
        "remove only tasks that ended before this time; the time is in UTC unless it has a zone",
        argument_types.moment,
    )
    help_text = "remove only the ended tasks that match, and their descendants, for example meta:user=7"
    arguments.add(parser, "--filter", "LINE", help_text, argument_types.conditions)
    parser.add_argument("--yes", action="store_true", help="with --filter: do not ask before removing tasks")
    help_text = (
        "remove nothing, and report what would be removed; without --filter, counting stops at 100,000 "
        "tasks and 100,000 events"
    )
    parser.add_argument("--dry-run", action="store_true", help=help_text)
    arguments.operator(parser, wait="30s")


@command(
    name="cleanup",
    about=(
        "Permanently removes tasks that ended more than 30 days ago, and events that are no longer "
        "needed. To see what would be removed, and then remove it:\n\n"
        "  dura cleanup orders.db --dry-run\n"
        "  dura cleanup orders.db\n\n"
        "A removed task can no longer be requeued, and its result is lost. Its task key becomes "
        "free, so a later spawn with that key runs the work again. A removed event can be emitted again. "
        "Without --filter, the command does not ask for confirmation.\n\n"
        "--older-than and --before choose another age. A task whose own retention period is longer is "
        "kept until that period is over. Workers can keep running during a cleanup.\n\n"
        "--filter removes the ended tasks that match, and their descendants, regardless of their age and "
        "retention period. If you also pass --older-than or --before, a matching task is removed only "
        "if it is old enough and its own retention period is over.\n\n"
        "With --filter, the exit code is 1 if the filter and any age that you give select no task, or if a "
        "selected task has to be kept. If you add --dry-run, it is 1 only if no task is selected.\n\n"
        "The key-value state is never removed."
    ),
    arguments=_cleanup_arguments,
    examples=(
        "dura cleanup orders.db --dry-run",
        "dura cleanup orders.db",
        "dura cleanup orders.db --older-than 12h",
        "dura cleanup orders.db --filter meta:user=7",
    ),
)
def cleanup(args: Namespace) -> Exit:
    """Remove tasks that ended long ago."""
    if args.filter is not None:
        return remove_matching(args, _age_conditions(args))
    age = f"more than {duration(args.older_than)} ago"
    if args.before is not None:
        age = f"before {args.before.isoformat()}"
    if args.dry_run:
        return _count_removable(args, age)
    with open_engine(args) as engine, open_monitor(args) as monitor:
        ended = _ended(monitor)

        def removed_so_far() -> str:
            return f"{number(max(ended - _ended(monitor), 0))} tasks removed"

        ttl = timedelta(seconds=args.older_than)
        with progress(f"cleaning up {args.path}", removed_so_far):
            removed = engine.cleanup(ttl, before=args.before, actor=args.actor, reason=args.reason)
        now = engine.database.now()
        cutoff = to_text(args.before) if args.before else add_seconds(now, -args.older_than)
        own = Cutoffs.on_request(engine.database.read(stored_rules), now, cutoff).own
        longer = sorted({name for by_name in own.values() for name in by_name})
    if args.json:
        older_than = args.older_than if args.before is None else None
        before = args.before and to_text(args.before)
        say_json({"removed": removed, "older_than_seconds": older_than, "before": before})
    elif removed:
        say(f"removed {plural(removed, 'task')} that ended {age}")
    else:
        say(f"nothing to remove: no task {'without a longer retention ' if longer else ''}ended {age}")
    if longer and not args.json:
        names = ", ".join(longer[:_NAMED]) + (f" and {len(longer) - _NAMED} more" if longer[_NAMED:] else "")
        note(
            "note: tasks with these names are kept longer, because of their own `retention` or "
            f"`failure_retention`: {printable(names)}"
        )
    return Exit.DONE


def _age_conditions(args: Namespace) -> list[Condition]:
    """Return the filter condition for `--before` or `--older-than`, or no condition if neither was given."""
    if args.before is not None:
        return [Condition(field="ended", relation="<", moment=args.before)]
    if args.older_than is _DEFAULT_AGE:
        return []
    return [Condition(field="ended", relation=">", amount=args.older_than)]


def _count_removable(args: Namespace, age: str) -> Exit:
    with open_monitor(args) as monitor:
        before = _cutoff(args, monitor.snapshot().taken_at if is_server(args.path) else system_clock())
        found = monitor.snapshot(Want(removable=before)).removable
    assert found is not None
    if args.json:
        say_json(document(found))
    elif not (found.tasks or found.events):
        say(f"nothing would be removed: no task ended {age}")
    else:
        least = "at least " if found.capped else ""
        states = f"{found.completed:,} completed, {found.failed:,} failed, {found.cancelled:,} cancelled"
        tasks, events = plural(found.tasks, "task"), plural(found.events, "event")
        say(f"would remove {least}{tasks} that ended {age} ({states}), and {events}")
        command = f"dura cleanup {quoted_path(args.path)} --before {to_text(before)}"
        note(f"nothing was removed; to remove what was counted, run `{command}`")
    return Exit.DONE


def _cutoff(args: Namespace, now: datetime) -> datetime:
    """The time before which a task must have ended to be removed."""
    if args.before is None:
        return from_text(add_seconds(to_text(now), -args.older_than))
    if args.before > now:
        raise CommandFailed(f"--before must not be later than now: {args.before.isoformat()}", Exit.USAGE)
    cutoff: datetime = args.before
    return cutoff


def _ended(monitor: Monitor) -> int:
    """Return the number of ended tasks, or 0 if the store cannot be read, which must not stop the cleanup."""
    try:
        totals = monitor.snapshot(Want()).totals()
    except StoreError:
        return 0
    return sum(totals.get(state, 0) for state in TERMINAL)


def _check_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--repair",
        action="store_true",
        help="recalculate the stored task counts if they are wrong; nothing else is repaired",
    )
    arguments.lock_timeout(parser, "30s")


@command(
    name="check",
    about=(
        "Checks the store for damage. The command reads every value, and checks that dura's tables are "
        "consistent. For a file, it also runs SQLite's integrity check. That leaves out, and names, any "
        "table that needs a function or a collation of your application.\n\n"
        "You can check a backup file and keep its checksum. The file stays unchanged if you leave out "
        "--repair and only this command has the file open.\n\n"
        "The exit code is 1 if damage remains after any repair, and 3 if the file cannot be read."
    ),
    arguments=_check_arguments,
    examples=("dura check orders.db", "dura check orders.db --repair"),
)
def check(args: Namespace) -> Exit:
    """Check the store for damage."""
    with progress(f"checking {args.path}"):
        findings, remaining, notes = _checked(args)
    broken = {finding.rule for finding in remaining}
    repaired = tuple(finding for finding in findings if finding.rule not in broken)
    if args.json:
        say_json(
            document(path=args.path, sound=not remaining, findings=remaining, repaired=repaired, notes=notes)
        )
    else:
        for finding in repaired:
            say(f"repaired: {finding.rule}")
        for finding in remaining:
            say(f"broken: {finding.rule}")
            for breach in finding.breaches:
                say(f"  {printable(breach)}")
        if not remaining:
            of_file = "" if is_server(args.path) else "SQLite's integrity check passes and "
            say(f"{printable(args.path)} is sound: {of_file}all of dura's consistency checks pass")
        for text in notes:
            say(f"note: {printable(text)}")
    if broken == {COUNTERS}:
        note(f"only the counters are wrong: `dura check {quoted_path(args.path)} --repair` recounts them")
    elif broken:
        keep = "save it with pg_dump" if is_server(args.path) else "copy the file"
        note(f"before you do anything else, stop the programs that use the store, and {keep}")
    return Exit.NOT_DONE if remaining else Exit.DONE


def _checked(args: Namespace) -> tuple[tuple[Finding, ...], tuple[Finding, ...], tuple[str, ...]]:
    """Check the store. Return the findings, the findings that remain after any repair, and general notes."""
    if (
        not args.repair
        and not is_server(args.path)
        and (checked := backup.check_unused(args.path, broken_rules)) is not None
    ):
        findings, notes = checked
        return findings, findings, notes
    with open_engine(args, writes=args.repair) as engine:
        findings = engine.check(repair=args.repair)
        remaining = findings
        if args.repair and any(finding.rule == COUNTERS for finding in findings):
            # The repair may also have removed damage in the counters' own tables.
            remaining = engine.check() if len(findings) > 1 else ()
        return findings, remaining, engine.database.notes()


def _upgrade_arguments(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--adopt", action="store_true", help="add dura's tables to an application's own SQLite database"
    )
    parser.add_argument(
        "--compact",
        action="store_true",
        help=(
            "after the upgrade, shrink the file by rewriting it without its free pages; all other "
            "programs must have closed the file, and the disk needs free space of about the file's size"
        ),
    )
    arguments.add(
        parser,
        "--backup",
        "FILE",
        "before the upgrade, copy the store to FILE, which must not exist yet",
    )
    arguments.lock_timeout(parser, "30s")


@command(
    name="upgrade",
    about=(
        "Upgrades a store of an older dura version in one transaction, and reports the changes. First "
        "stop all programs that use the store. While it is in use, the command changes nothing, and names "
        "the workers that still run. A file needs free disk space of twice the store's size. If the "
        "command is stopped or fails, the store keeps its older format. Programs of this release that start "
        "meanwhile wait for the upgrade.\n\n"
        "If the store was upgraded from 1.3.0, or restored from an SQLite .dump, run the command once "
        "with --compact. Until then, the file does not shrink when tasks are removed, although dura "
        "reuses the free space."
    ),
    arguments=_upgrade_arguments,
    examples=(
        "dura upgrade orders.db",
        "dura upgrade orders.db --backup orders-before.db",
        "dura upgrade orders.db --compact",
        "dura upgrade --adopt application.db",
    ),
)
def upgrade(args: Namespace) -> Exit:
    """Upgrade a store; with options, add dura's tables to another database, or compact the file."""
    if args.backup is not None and is_server(args.path):
        raise CommandFailed(
            "--backup works only for an SQLite file. Back up a PostgreSQL store with `umask 077; pg_dump "
            "--format=custom --schema=SCHEMA --file=FILE URL`, and then upgrade it without --backup.",
            Exit.USAGE,
        )
    request = Upgrade(is_command=True, backup=args.backup)
    try:
        with interrupting_on_stop(), progress(f"upgrading {args.path}", lambda: request.stage):
            engine = DurableEngine._upgraded(  # noqa: SLF001
                args.address, request, busy_timeout_ms=int(args.lock_timeout * 1000), adopt=args.adopt
            )
    except StoreBusy:
        if request.has_backup:
            os.remove(args.backup)  # Nothing has changed, and the same command must work again.
        raise
    with closing(engine):
        report = engine.upgrade_report
        if not args.json:
            if args.backup is not None:
                say(f"saved a backup of the store from before the upgrade: {printable(args.backup)}")
            for line in report or (f"{args.path} is up to date: there was nothing to upgrade",):
                say(printable(line))
        sizes = None
        if args.compact:
            with progress(f"compacting {args.path}"):
                sizes = engine.compact()
    if args.json:
        compacted = None if sizes is None else {"size_before": sizes[0], "size_after": sizes[1]}
        say_json({"path": args.path, "report": list(report), "compacted": compacted, "backup": args.backup})
    elif sizes is not None:
        say(f"compacted {printable(args.path)} from {size(sizes[0])} to {size(sizes[1])}")
    return Exit.DONE


def _copy_arguments(parser: ArgumentParser) -> None:
    arguments.add(
        parser,
        "target",
        "TARGET",
        "a new or empty file, or the postgresql:// URL of an empty database",
        address,
        nargs="?",
    )
    help_text = "cancel an unfinished copy, so that PATH accepts writes again"
    parser.add_argument("--abort", action="store_true", help=help_text)
    arguments.operator(parser, wait="30s")


@command(
    name="copy",
    about=(
        "Moves the store at PATH to TARGET. This is not a backup, because PATH refuses all writes from "
        "then on. TARGET also refuses writes until every row has been compared and the copy has passed "
        "`dura check`. Tasks that are running become pending in TARGET.\n\n"
        "If the copy is interrupted, repeat the command to continue it. Repeating a finished copy changes "
        "nothing. --abort makes PATH accept writes again, but leaves the target as it is, so the target "
        "still refuses writes. After --abort, a new copy to that target starts from the beginning.\n\n"
        "The exit code is 1, and PATH stays usable, if the target is not empty, if the target cannot "
        "store one of the rows, or if the source is damaged."
    ),
    takes="TARGET",
    arguments=_copy_arguments,
    examples=(
        "dura copy orders.db postgresql://shop@db.internal/shop",
        "dura copy postgresql://shop@db.internal/shop new.db",
        "dura copy orders.db --abort",
    ),
)
def copy(args: Namespace) -> Exit:
    """Move a store between a file and PostgreSQL, or abort an unfinished move."""
    if args.abort == (args.target is not None):
        raise CommandFailed("give either a TARGET or --abort", Exit.USAGE)
    return _abort(args) if args.abort else _move(args)


def _move(args: Namespace) -> Exit:
    if not (is_server(args.path) or is_server(args.target)):
        raise CommandFailed(
            "PATH or TARGET must be a postgresql:// URL. `dura copy` moves a store to or from PostgreSQL. It "
            "does not make backups, because the old store refuses writes after the move.\n"
            "To back up a file: (umask 077 && sqlite3 PATH \"VACUUM INTO 'copy.db'\")",
            Exit.USAGE,
        )
    if without_password(args.path) == without_password(args.target):
        raise CommandFailed("PATH and TARGET are the same store", Exit.USAGE)
    by, timeout = actor_of(args.actor, args.reason), int(args.lock_timeout * 1000)
    with open_engine(args) as source:
        mark = source.database.read(mark_of)
        if mark is None:
            # Check now, so that a refusal leaves no new target behind.
            require_permission(args, ask_server=True)
        try:
            target = DurableEngine(args.target, busy_timeout_ms=timeout, create=mark is None, upgrade=False)
        except StoreNotFound as error:
            raise error if mark is None else mark.refusal(source.db_path) from None
        moving = Copy(source.database, target.database)
        try:
            with closing(target), progress("copying", lambda: moving.progress):
                rows = moving.run(by)
        except (KeyboardInterrupt, StoreError) as error:
            if not isinstance(error, StoreMoved):
                note(
                    "the copy is not finished: repeat the command to continue it, or cancel it with --abort "
                    "in place of TARGET"
                )
            raise
    text = f"{source.db_path} has already moved to {target.db_path}: nothing was changed"
    if rows is not None:
        text = f"moved {plural(rows['tasks'], 'task')} to {target.db_path}, and checked every row"
    tell(args, text, {"path": source.db_path, "target": target.db_path, "rows": rows})
    if rows is not None:
        note(
            f"{source.db_path} refuses writes from now on: restart your programs with the new store's path "
            "or URL"
        )
        note(
            "only dura's tables were copied: if your application keeps tables in the same database, move them yourself"
        )
    return Exit.DONE


def _abort(args: Namespace) -> Exit:
    with open_engine(args) as source:
        target = abort(source.database)
    if args.json:
        say_json({"path": source.db_path, "target": target, "rows": None})
    elif target is None:
        say(printable(f"{source.db_path} is not being copied: nothing was changed"))
    else:
        say(printable(f"aborted the copy: {source.db_path} accepts writes again"))
        note(
            f"{target} still refuses writes: remove it, or copy to it again, which starts from the beginning"
        )
    return Exit.DONE
