"""The commands for queues, schedules, the key-value state and the audit log."""

import sys
from argparse import ArgumentParser, Namespace
from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Final

from dura.actions.action import Request, Target
from dura.actions.queue_and_state_actions import (
    DeleteSchedule,
    DeleteState,
    Pause,
    Resume,
    RunSchedule,
    SetState,
)
from dura.base.reserved_names import RESERVED
from dura.base.states import State
from dura.base.system.files.std_streams import is_terminal
from dura.base.text.display import number, plural, printable
from dura.cli import argument_types, arguments
from dura.cli.command import CommandFailed, Exit, command
from dura.cli.json_input import read_value
from dura.cli.open_and_print import (
    for_terminal,
    open_monitor,
    print_list,
    read_snapshot,
    require_permission,
    say_json,
    show_list,
    value_lines,
)
from dura.cli.output import note, say
from dura.cli.run_action import act, report
from dura.monitor.format.format_values import ago, who_paused
from dura.monitor.format.json_output import document, list_document
from dura.monitor.lists.store.audit import AUDIT
from dura.monitor.lists.store.schedules import SCHEDULES, facts
from dura.monitor.lists.store.state import KEYS, NAMESPACES
from dura.records import Snapshot, StateRow, Want
lazy from dura.monitor.format.print_tables import Page


def _pause_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "queue", "QUEUE", "the name of the queue")
    arguments.operator(parser)


@command(
    name="pause",
    about=(
        "Pauses a queue, so that no worker starts its tasks until you run `dura resume`. Tasks that are "
        "running continue, but sleeping tasks do not resume. You can pause a queue that has no tasks yet. "
        "If the queue is already paused, nothing changes and the exit code is 1."
    ),
    takes="QUEUE",
    arguments=_pause_arguments,
    examples=("dura pause orders.db mail --reason 'the mail server is down'",),
)
def pause(args: Namespace) -> Exit:
    return _change_queue(args, Pause)


@command(
    name="resume",
    about=(
        "Lets workers start the tasks of a paused queue again. If the queue is not paused, nothing changes "
        "and the exit code is 1."
    ),
    takes="QUEUE",
    arguments=_pause_arguments,
    examples=("dura resume orders.db mail",),
)
def resume(args: Namespace) -> Exit:
    return _change_queue(args, Resume)


def _change_queue(args: Namespace, action: type[Request]) -> Exit:
    """Pause or resume the queue, and print the outcome with the queue's numbers of pending and running tasks."""
    outcome = act(args, action(target=Target(queue=args.queue)))
    with open_monitor(args) as monitor:
        snapshot = monitor.snapshot(Want())
    paused = next((queue for queue in snapshot.paused if queue.queue == args.queue), None)
    tasks = Counter[str]()
    for row in snapshot.counts:
        if row.queue == args.queue:
            tasks[row.state] += row.count
    if not tasks:
        names = sorted({row.queue for row in snapshot.counts})
        note(f"note: this queue has no tasks. Queues with tasks: {', '.join(names) or 'none'}")
    pending, running = tasks[State.PENDING], tasks[State.RUNNING]
    more = f"{plural(pending, 'task')} ready, {number(running)} running"
    if paused is not None and not outcome.done:
        more = who_paused(paused, snapshot.taken_at)
    facts = document(queue=args.queue, changed=outcome.done, paused=paused, pending=pending, running=running)
    return report(args, replace(outcome, text=f"{outcome.text} ({more})"), facts)


_SCHEDULE_ACTIONS: Final[dict[str, type[Request]]] = {
    "pause": Pause,
    "resume": Resume,
    "run": RunSchedule,
    "delete": DeleteSchedule,
}


def _schedules_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "--like", "TEXT", "only schedules whose name or task name contains TEXT")
    arguments.listing(parser, "added schedules")


@command(
    name="schedules",
    about=(
        "Lists the schedules that are declared in code, and then the schedules that were added at run "
        "time. Among the added schedules, those that are overdue, stuck or paused come first. A schedule "
        "becomes overdue if it is due and no running worker spawns its task.\n\n"
        "A schedule is shown as held if it is due, but waits for its previous task to end. "
        "The column SKIPPED counts the due times that were skipped because the schedule's previous task "
        "had not ended."
    ),
    arguments=_schedules_arguments,
    examples=("dura schedules orders.db", "dura schedules orders.db --json | jq '.schedules[].next_at'"),
)
def schedules(args: Namespace) -> Exit:
    """List schedules. On a terminal, details that do not fit into the table are printed below it."""
    snapshot = read_snapshot(args, Want(schedules=True, added_schedules=args.limit, schedules_like=args.like))
    if snapshot.more_schedules:
        note(
            f"note: more than {args.limit:,} schedules were added at run time; to see the others, use "
            "--like or raise --limit"
        )
    if args.json:
        say_json(list_document(snapshot, "schedules", "more_schedules"))
    elif args.like and not snapshot.schedules:
        note(f"{args.path}: no schedule matches {args.like!r}")
    else:
        print_list(args, snapshot, SCHEDULES)
    if snapshot.schedules and not args.json:
        page = Page()
        for row in () if page.piped else snapshot.schedules:
            page.line()
            page.line((printable(row.name), "bold"))
            page.block(facts(row))
    return Exit.NOT_DONE if args.like and not snapshot.schedules else Exit.DONE


def _schedule_arguments(parser: ArgumentParser) -> None:
    arguments.add(
        parser,
        "action",
        "ACTION",
        "pause, resume, run or delete",
        choices=tuple(_SCHEDULE_ACTIONS),
    )
    arguments.add(parser, "name", "NAME", "the name of the schedule")
    arguments.operator(parser)


@command(
    name="schedule",
    about=(
        "Acts on one schedule. If nothing changes, the exit code is 1.\n\n"
        "- `pause` stops the schedule from spawning tasks. The pause stays when workers are restarted.\n"
        "- `resume` unpauses the schedule. The due times that have passed meanwhile are skipped.\n"
        "- `run` spawns an extra task now, even if the schedule is paused.\n"
        "- `delete` deletes the schedule, but keeps its tasks. A worker that has the schedule in its code "
        "registers it again when it starts."
    ),
    takes="ACTION NAME",
    arguments=_schedule_arguments,
    examples=(
        "dura schedule orders.db pause nightly --reason 'the supplier is down'",
        "dura schedule orders.db run nightly",
    ),
)
def schedule(args: Namespace) -> Exit:
    """Pause, resume, run or delete a schedule."""
    outcome = act(args, _SCHEDULE_ACTIONS[args.action](target=Target(schedule=args.name)))
    task_id = None if outcome.task is None else outcome.task.task_id
    return report(args, outcome, document(schedule=args.name, changed=outcome.done, task_id=task_id))


def _state_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "namespace", "NAMESPACE", "list the keys of this namespace", nargs="?")
    arguments.add(parser, "key", "KEY", "print the value of this key", nargs="?")
    arguments.listing(parser, "keys", 500)


@command(
    name="state",
    about=(
        "Shows the key-value state. Without NAMESPACE, the command lists the namespaces. With NAMESPACE, "
        "it lists that namespace's keys and values. With KEY too, it prints that key's value as JSON. "
        "Namespaces that begin with `dura.` are used by dura itself."
    ),
    takes="[NAMESPACE [KEY]]",
    arguments=_state_arguments,
    examples=(
        "dura state orders.db",
        "dura state orders.db poller",
        "dura state orders.db poller cursor | jq .since",
    ),
)
def state(args: Namespace) -> Exit:
    """List namespaces, or the keys of one, or print one value."""
    if args.namespace is None:
        return show_list(args, NAMESPACES)
    snapshot = read_snapshot(args, Want(namespace=args.namespace, state_key=args.key, state_keys=args.limit))
    if not snapshot.state:
        name = (
            f"namespace {args.namespace!r}"
            if args.key is None
            else f"state {f'{args.namespace}/{args.key}'!r}"
        )
        raise CommandFailed(f"{args.path} has no {name}; `dura state` lists the namespaces and their keys")
    if args.key is not None:
        _print_value(args, snapshot, snapshot.state[0])
        return Exit.DONE
    print_list(args, snapshot, KEYS)
    if len(snapshot.state) == args.limit and not args.json:
        note(
            f"note: these are the first {plural(args.limit, 'key')}; raise --limit to see whether there are "
            "more"
        )
    return Exit.DONE


def _print_value(args: Namespace, snapshot: Snapshot, row: StateRow) -> None:
    if args.json:
        say_json(document(row, taken_at=snapshot.taken_at))
        return
    for line in for_terminal(value_lines(row.value), "DurableEngine.get_state"):
        say(line)
    if is_terminal(sys.stdout):
        note(f"{printable(row.key)}, written {ago(row.updated_at, snapshot.taken_at)} ago")


def _set_state_arguments(parser: ArgumentParser) -> None:
    _namespace_and_key(parser)
    value = parser.add_mutually_exclusive_group(required=True)
    arguments.add(value, "--value", "JSON", "the new value; a string needs its JSON quotes")
    arguments.add(
        value, "--value-file", "FILE", "read the value from a file of up to 64 MiB; - is standard input", str
    )
    _seen_at(parser)
    arguments.operator(parser)


@command(
    name="set-state",
    about=(
        "Sets a key of the key-value state to a JSON value. The audit log keeps the first 500 characters "
        "of the old value and of the new value."
    ),
    takes="NAMESPACE KEY (--value JSON | --value-file FILE)",
    arguments=_set_state_arguments,
    examples=("""dura set-state orders.db poller cursor --value '{"page": 3}' --reason stuck""",),
)
def set_state(args: Namespace) -> Exit:
    require_permission(args)
    value = read_value("value", args.value, args.value_file)
    return _change_key(args, SetState(target=_key(args), value=value), "set")


def _delete_state_arguments(parser: ArgumentParser) -> None:
    _namespace_and_key(parser)
    _seen_at(parser)
    arguments.operator(parser)


@command(
    name="delete-state",
    about="Deletes a key of the key-value state. If there is no such key, the exit code is 1.",
    takes="NAMESPACE KEY",
    arguments=_delete_state_arguments,
    examples=("dura delete-state orders.db poller cursor --reason 'read from the beginning'",),
)
def delete_state(args: Namespace) -> Exit:
    return _change_key(args, DeleteState(target=_key(args)), "deleted")


def _namespace_and_key(parser: ArgumentParser) -> None:
    arguments.add(
        parser,
        "namespace",
        "NAMESPACE",
        f"the key's namespace; namespaces that begin with {RESERVED} are reserved",
    )
    arguments.add(parser, "key", "KEY", "the key")


def _seen_at(parser: ArgumentParser) -> None:
    help_text = (
        "act only if the key's updated_at is still TIME; `dura state --json` prints updated_at when "
        "you read the key"
    )
    arguments.add(parser, "--seen-at", "TIME", help_text, argument_types.moment)


def _key(args: Namespace) -> Target:
    return Target(namespace=args.namespace, key=args.key, written_at=args.seen_at)


def _change_key(args: Namespace, request: Request, done: str) -> Exit:
    if not (outcome := act(args, request)).done:
        raise CommandFailed(f"{args.path} has no state {request.target.title!r}: nothing was {done}")
    return report(args, outcome, {"namespace": args.namespace, "key": args.key, "done": done})


@command(
    name="audit",
    about=(
        "Lists the actions that operators have taken with `dura` commands or in the terminal monitor, the "
        "latest first. If an action changed many tasks, `dura tasks PATH --filter audit:KEY` lists those "
        "tasks, where KEY is the key of the action's entry."
    ),
    arguments=partial(arguments.listing, what="entries"),
    examples=("dura audit orders.db", "dura audit orders.db --json | jq '.audit[].value'"),
)
def audit(args: Namespace) -> Exit:
    """List what operators did, the latest first."""
    return show_list(args, AUDIT)
