"""The arguments of the commands: what each takes."""

from __future__ import annotations

import argparse
from functools import partial
from typing import Any

from dura.actor import present_actor
from dura.cli import values
from dura.command_line import address
from dura.durations import parse_duration
from dura.records import TASK_SORTS
from dura.reserved import RESERVED
from dura.states import State

# --- arguments of several commands ------------------------------------------------------------------------------------


def _add(
    parser: argparse._ActionsContainer,
    name: str,
    metavar: str,
    help_text: str,
    convert: Any = values.text,
    **options: Any,
) -> None:
    parser.add_argument(name, metavar=metavar, type=convert, help=help_text, **options)


def _limit(parser: argparse.ArgumentParser, what: str, default: int) -> None:
    help_text = f"how many {what} to show (default {default})"
    _add(parser, "--limit", "N", help_text, values.count, default=default)


def _reveal(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--reveal", action="store_true", help="show values that may be secret")


def _lock_timeout(parser: argparse.ArgumentParser, default: str) -> None:
    help_text = f"how long to wait for other writers (default {default})"
    seconds = parse_duration(default)
    _add(parser, "--lock-timeout", "DURATION", help_text, values.lock_timeout, default=seconds)


def _operator(parser: argparse.ArgumentParser, lock_timeout: str = "5s") -> None:
    _add(parser, "--reason", "TEXT", "why, for the audit")
    help_text = "who, for the audit (default: user@host, with the client's address over SSH)"
    _add(parser, "--actor", "WHO", help_text, default=present_actor())
    _lock_timeout(parser, lock_timeout)


def _ids(parser: argparse.ArgumentParser) -> None:
    help_text = "a task: at least 4 characters of its id, if no other task's id contains them, or the whole id of its run"
    _add(parser, "ids", "ID", help_text, nargs="+")


def _yes(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--yes", action="store_true", help="do not ask before acting on several tasks")


def _namespace_and_key(parser: argparse.ArgumentParser) -> None:
    _add(parser, "namespace", "NAMESPACE", f"its namespace; those that begin with {RESERVED} are reserved")
    _add(parser, "key", "KEY", "the key")


def _seen_at(parser: argparse.ArgumentParser) -> None:
    help_text = "the updated_at of the value that you saw; refused if the key has changed since"
    _add(parser, "--seen-at", "TIME", help_text, values.moment)


# --- arguments of one command -----------------------------------------------------------------------------------------


def status(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura status`."""
    _limit(parser, "leases, sleeping runs, events and failures", 5)
    _reveal(parser)


def tasks(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura tasks`."""
    parser.add_argument("--state", choices=[state.value for state in State], help="only tasks in this state")
    _add(parser, "--name", "NAME", "only tasks of this name; * matches anything")
    _add(parser, "--queue", "QUEUE", "only tasks of this queue")
    _add(parser, "--text", "TEXT", "only tasks with this in their id, idempotency key or parameters")
    matching = "only tasks that match, for example 'name:import_*,export_* error:timeout age>5m'"
    _add(parser, "--filter", "LINE", matching, values.conditions, default=())
    orders = f"{', '.join(TASK_SORTS)}; --sort=-ORDER reverses it (default newest)"
    _add(parser, "--sort", "ORDER", orders, values.sort, default="newest")
    _limit(parser, "tasks", 50)
    _add(parser, "--after", "PAGE", "continue where the previous page ended")
    _reveal(parser)


def task(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura task`."""
    help_text = "at least 4 characters of its id, if no other task's id contains them, or the whole id of one of its runs"
    _add(parser, "id", "ID", help_text)
    help_text = "how many failures to print, the latest ones (default 1)"
    _add(parser, "--failures", "N", help_text, values.count_or_none, default=1)
    help_text = "how many lines of its log to print, the last ones (default 10)"
    _add(parser, "--log", "N", help_text, values.count_or_none, default=10)
    _reveal(parser)


def leases(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura leases` and `dura sleeping`."""
    _limit(parser, "runs", 50)
    _reveal(parser)


def events(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura events`."""
    _add(parser, "--like", "TEXT", "only events with this in their names")
    _limit(parser, "events of each kind", 50)
    _reveal(parser)


def questions(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura questions`."""
    _limit(parser, "questions", 50)
    _reveal(parser)


def schedules(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura schedules`."""
    _reveal(parser)


def state(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura state`."""
    _add(parser, "namespace", "NAMESPACE", "list the keys of this one", nargs="?")
    _add(parser, "key", "KEY", "print the value of this key", nargs="?")
    _limit(parser, "keys", 500)
    _reveal(parser)


def audit(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura audit`."""
    _limit(parser, "entries", 50)
    _reveal(parser)


def emit(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura emit`."""
    _add(parser, "event", "EVENT", f"its name; those that begin with {RESERVED} are reserved")
    payload = parser.add_mutually_exclusive_group()
    _add(payload, "--payload", "JSON", "the payload (default null)")
    _add(payload, "--payload-file", "FILE", "read the payload from a file; - is standard input", str)
    _add(parser, "--run", "RUN", "a run that you saw waiting; refused if it no longer waits for the event")
    _operator(parser)


def answer(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura answer`."""
    help_text = (
        "at least 4 characters of its id, if no other task's id contains them, or the whole id of its run"
    )
    _add(parser, "task", "TASK", help_text)
    _add(parser, "answer", "ANSWER", "the answer; without it, the question is shown", nargs="?")
    _add(parser, "--step", "STEP", "the step that asks, if the task asks several questions")
    help_text = "the event_name of the question that you saw; refused if the task asks something else by now"
    _add(parser, "--question", "EVENT", help_text)
    _reveal(parser)
    _operator(parser)


def extend(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura extend`."""
    _ids(parser)
    until = parser.add_mutually_exclusive_group(required=True)
    help_text = "extend the lease to this long from now: seconds, or a duration such as 15m"
    _add(until, "--by", "SECONDS", help_text, values.extension)
    _add(until, "--until", "TIME", "when the lease ends; in UTC unless it has a zone", values.moment)
    _operator(parser)


def requeue(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura requeue`."""
    _ids(parser)
    steps = parser.add_mutually_exclusive_group()
    help_text = "repeat this step and those that finished after it (default: keep all finished steps)"
    _add(steps, "--from-step", "STEP", help_text)
    steps.add_argument("--from-scratch", action="store_true", help="repeat all steps")
    _yes(parser)
    _operator(parser)


def cancel(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura cancel`."""
    _ids(parser)
    parser.add_argument("--no-undo", action="store_true", help="cancel at once, and undo no steps")
    parser.add_argument(
        "--keep-children", action="store_true", help="let the tasks that it has spawned go on"
    )
    _yes(parser)
    _operator(parser)


def wake(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura wake`."""
    _ids(parser)
    _operator(parser)


def release(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura release`."""
    _ids(parser)
    _yes(parser)
    _operator(parser)


def pause(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura pause` and `dura resume`."""
    _add(parser, "queue", "QUEUE", "the queue")
    _operator(parser)


def schedule(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura schedule`."""
    _add(
        parser,
        "action",
        "ACTION",
        "pause, resume, run or delete",
        choices=("pause", "resume", "run", "delete"),
    )
    _add(parser, "name", "NAME", "the schedule")
    _operator(parser)


def set_state(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura set-state`."""
    _namespace_and_key(parser)
    value = parser.add_mutually_exclusive_group(required=True)
    _add(value, "--value", "JSON", "the value")
    _add(value, "--value-file", "FILE", "read the value from a file; - is standard input", str)
    _seen_at(parser)
    _operator(parser)


def delete_state(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura delete-state`."""
    _namespace_and_key(parser)
    _seen_at(parser)
    _operator(parser)


def cleanup(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura cleanup`."""
    which = parser.add_mutually_exclusive_group()
    help_text = "only tasks that ended longer ago than 90s, 15m, 12h or 30d (default 30d)"
    _add(which, "--older-than", "DURATION", help_text, values.age, default=parse_duration("30d"))
    _add(
        which,
        "--before",
        "TIME",
        "only tasks that ended before this time; in UTC unless it has a zone",
        values.moment,
    )
    help_text = "count what would be removed, and remove nothing"
    parser.add_argument("--dry-run", action="store_true", help=help_text)
    _operator(parser, lock_timeout="30s")


def check(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura check`."""
    parser.add_argument("--repair", action="store_true", help="recount the counters if they are wrong")
    _lock_timeout(parser, "30s")


def upgrade(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura upgrade`."""
    parser.add_argument(
        "--adopt", action="store_true", help="add dura's tables to an application's own SQLite database"
    )
    parser.add_argument(
        "--compact",
        action="store_true",
        help="then rewrite the file without its free pages; nobody else may have it open",
    )
    _lock_timeout(parser, "30s")


def copy(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura copy`."""
    _add(
        parser,
        "target",
        "TARGET",
        "where the store goes: a postgresql:// address, or a new file",
        address,
        nargs="?",
    )
    help_text = "call off an unfinished copy, so that PATH accepts work again"
    parser.add_argument("--abort", action="store_true", help=help_text)
    _operator(parser, lock_timeout="30s")


def worker(parser: argparse.ArgumentParser) -> None:
    """Arguments of `dura worker`."""
    _add(
        parser,
        "app",
        "MODULE:APP",
        "the module and its application; APP can be left out if there is only one",
    )
    _add(
        parser,
        "--workers",
        "N",
        "tasks that run at the same time, each on a thread (default 4)",
        values.count,
        default=4,
    )
    help_text = "async tasks that run at the same time, in addition (default 100)"
    _add(parser, "--concurrency", "N", help_text, values.count, default=100)
    _add(parser, "--queue", "QUEUE", "only tasks of this queue; can be repeated", action="append")
    help_text = "processes to spread the workers over, for tasks that compute in Python (default 1)"
    _add(parser, "--processes", "N", help_text, values.count, default=1)
    help_text = "how long running tasks may take to finish after Ctrl-C or SIGTERM (default 10s)"
    _add(parser, "--grace", "DURATION", help_text, partial(values.age, bare_seconds=True), default=10.0)
