"""Commands that make new tasks."""

from __future__ import annotations

import re
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from dura.actions.request import Outcome, Target
from dura.actions.spawning import AS_STORED, Rerun, Spawn, SpawnOptions, nearest_names, task_arguments
from dura.cli import arguments, values
from dura.cli.acting import act
from dura.cli.command import Group, command
from dura.cli.exits import CommandFailed, Exit
from dura.cli.find import find_task
from dura.cli.input import read_text, read_value
from dura.cli.opening import open_monitor, require_permission
from dura.cli.output import note, progress, say, say_json
from dura.codec import encode
from dura.display import number, plural, printable
from dura.errors import InvalidValue
from dura.monitor import Monitor
from dura.numbers import parse_integer
from dura.presentation.documents import document
from dura.records import RegisteredTask, Want
from dura.typed_json import InvalidJson, read_json

MOST_LINES: Final = 200_000
"""Tasks of one command. Workers cannot write during its one transaction."""

_NAMED: Final = 10
"""Bad lines, or known names, in a message."""

_FIELD: Final = re.compile(r"\{([^{}]+)\}")

_SPLIT: Final = f"Divide it, for example with `split -l {MOST_LINES // 2}`"


def _priority(value: str) -> int:
    try:
        return parse_integer(value)
    except ValueError as error:
        raise ArgumentTypeError(f"{value!r} is not a whole number") from error


def _shared_arguments(parser: ArgumentParser, default: str) -> None:
    arguments.add(parser, "assignments", "PARAM=VALUE", "a parameter; text needs no quotes", nargs="*")
    given = parser.add_mutually_exclusive_group()
    arguments.add(given, "--params", "JSON", "all parameters")
    arguments.add(given, "--params-file", "FILE", "read them from this file; - is standard input", str)
    arguments.add(parser, "--key", "KEY", "idempotency key: if a task has it, no other is spawned")
    arguments.add(parser, "--queue", "QUEUE", f"default: {default}")
    arguments.add(parser, "--priority", "N", f"higher ones start first (default: {default})", _priority)
    arguments.add(
        parser, "--delay", "DURATION", "how long before it may start, for example 15m", values.short_duration
    )
    help_text = "do not check the name and the parameters against what pools have registered"
    parser.add_argument("--force", action="store_true", help=help_text)


def _spawn_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "name", "NAME", "the task's name")
    _shared_arguments(parser, "as registered")
    help_text = "spawn a task for each line of JSON in this file (- is standard input); --key then names fields: 'row:{id}'"
    arguments.add(parser, "--lines", "FILE", help_text, str)
    arguments.operator(parser)


@command(
    name="spawn",
    group=Group.ACT,
    summary="start a task, or one for each line of a file",
    about=(
        "The name and the parameters are checked against what pools have registered. With --lines, all tasks "
        "are spawned or none, and PARAM=VALUE applies to each. With --key, the command can be repeated safely."
    ),
    takes="NAME [PARAM=VALUE ...]",
    arguments=_spawn_arguments,
    examples=(
        "dura spawn orders.db send_invoice order=ord_17 copies=2 --key invoice:17",
        """dura spawn orders.db send_invoice --params '{"order": "ord_17"}' --delay 1h""",
        "dura spawn orders.db import_row --lines rows.jsonl --key 'row:{id}'",
    ),
)
def spawn(args: Namespace) -> Exit:
    """Spawn tasks by their name."""
    from dura.actions.parameters import read_assignments

    if args.lines is not None and _has_params(args):
        raise CommandFailed("give either --lines, or --params or --params-file", Exit.USAGE)
    require_permission(args)
    with open_monitor(args) as monitor:
        registered = _registered(monitor, args.name, force=args.force)
    assigned = read_assignments(registered.form if registered else None, args.assignments)
    if args.lines is not None:
        tasks = _read_lines(args, assigned, registered)
    else:
        params = read_value("params", args.params, args.params_file) if _has_params(args) else {}
        tasks = [task_arguments(args.name, _with(params, assigned), _options(args), registered)]
    with progress(f"spawning {plural(len(tasks), 'task')}"):
        outcome = act(args, Spawn(target=Target(name=args.name), tasks=tasks))
    return _report(args, outcome, registered, name=args.name)


def _rerun_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "id", "ID", "the task: at least 4 characters of its id")
    _shared_arguments(parser, "as the original")
    arguments.add(parser, "--changes", "JSON", "an object with the parameters to change")
    arguments.operator(parser)


@command(
    name="rerun",
    group=Group.ACT,
    summary="run a task again as a new one, with other parameters",
    about=(
        "The new task repeats all steps. It has the stored value of each parameter that is not given, or that "
        "still says [hidden]. If the original has failed, that is acknowledged."
    ),
    takes="ID [PARAM=VALUE ...]",
    arguments=_rerun_arguments,
    examples=("dura rerun orders.db 7f3a9c12", "dura rerun orders.db 7f3a9c12 email=ann@example.org"),
)
def rerun(args: Namespace) -> Exit:
    """Spawn a copy of a task."""
    from dura.actions.parameters import read_assignments

    with open_monitor(args) as monitor:
        task = find_task(monitor, args.id).task
        registered = _registered(monitor, task.name, force=args.force, must_exist=False)
    form = registered.form if registered else None
    changes = {} if args.changes is None else read_value("changes", args.changes, None, may_hide=True)
    if not isinstance(changes, dict):
        raise CommandFailed('--changes takes a JSON object, for example {"copies": 2}', Exit.USAGE)
    request = Rerun(
        target=Target(task_id=task.task_id, name=task.name),
        params=read_value("params", args.params, args.params_file, may_hide=True)
        if _has_params(args)
        else AS_STORED,
        changes=changes | read_assignments(form, args.assignments),
        form=form,
        options=_options(args),
    )
    return _report(args, act(args, request), registered, name=task.name, original_id=task.task_id)


def _has_params(args: Namespace) -> bool:
    return args.params is not None or args.params_file is not None


def _options(args: Namespace) -> SpawnOptions:
    options = SpawnOptions(key=args.key, queue=args.queue, priority=args.priority, delay=args.delay)
    options.arguments()  # A wrong option is not the fault of a line.
    return options


def _registered(
    monitor: Monitor, name: str, *, force: bool, must_exist: bool = True
) -> RegisteredTask | None:
    """The task as pools know it; with `force`, without its form."""
    known = {task.name: task for task in monitor.snapshot(Want(registered=True)).registered}
    if name in known:
        return replace(known[name], form=None) if force else known[name]
    if known and must_exist and not force:
        nearest = nearest_names(name, known)
        names = ", ".join((nearest or list(known))[:_NAMED])
        raise CommandFailed(
            f"no pool has registered a task named {name!r}. {'Nearest' if nearest else 'Known'} names: {names}\n"
            "Nothing was spawned; --force spawns it anyway.",
            Exit.USAGE,
        )
    return None


def _with(params: Any, assigned: dict[str, Any]) -> Any:
    if assigned and not isinstance(params, dict):
        raise InvalidValue("PARAM=VALUE can only be added to a JSON object")
    return params | assigned if assigned else params


def _read_lines(
    args: Namespace, assigned: dict[str, Any], registered: RegisteredTask | None
) -> list[dict[str, Any]]:
    """A task for each line that is not blank.

    Raises:
        CommandFailed: Some lines are bad; the message names the first ones.
    """
    options, where = _options(args), "standard input" if args.lines == "-" else args.lines
    if options.key is not None and not _FIELD.search(options.key):
        raise CommandFailed(
            "with --lines, each task needs its own key: name a field in it, as in --key 'row:{id}'",
            Exit.USAGE,
        )
    text = read_text(args.lines, "lines", _SPLIT)
    # Not `splitlines`: a JSON string may hold the other characters at which that splits.
    lines = [(place, line) for place, line in enumerate(re.split(r"\r\n?|\n", text), 1) if line.strip()]
    if not lines:
        raise CommandFailed(f"{where} has no lines: nothing was spawned")
    if len(lines) > MOST_LINES:
        raise CommandFailed(
            f"{where} has more than {number(MOST_LINES)} lines: nothing was spawned. {_SPLIT}", Exit.USAGE
        )
    tasks: list[dict[str, Any]] = []
    faults: list[str] = []
    keys: dict[str | None, tuple[int, Any]] = {}
    with progress("checking", lambda: f"line {number(len(tasks) + len(faults))} of {number(len(lines))}"):
        for place, line in lines:
            try:
                params = _with(read_json(line), assigned)
                encode(params, "the parameters")
                key = options.key and _key(options.key, params)
                task = task_arguments(args.name, params, replace(options, key=key), registered)
            except (InvalidJson, InvalidValue) as error:
                faults.append(f"line {place}: {str(error).replace('at line 1, column', 'at column')}")
                continue
            first, first_params = keys.setdefault(key, (place, task["params"]))
            if key is not None and first_params != task["params"]:
                faults.append(f"line {place}: it has the key of line {first}, but other parameters")
            else:
                tasks.append(task)
    if faults:
        raise CommandFailed("\n".join(_refusal(where, text, faults)), Exit.USAGE)
    return tasks


def _key(template: str, params: Any) -> str:
    def value(field: re.Match[str]) -> str:
        found = params.get(field[1]) if isinstance(params, dict) else None
        if type(found) not in (str, int) or found == "":
            raise InvalidValue(f"--key needs text or a whole number in the field {field[1]!r}")
        return str(found)

    return _FIELD.sub(value, template)


def _refusal(where: str, text: str, faults: list[str]) -> list[str]:
    with suppress(InvalidJson):
        whole = read_json(text)
        if isinstance(whole, list) or "\n" in text.strip():
            path = ".[]" if isinstance(whole, list) else "."
            return [
                f"{where} is one JSON document, not one task on each line: nothing was spawned",
                f"`jq -c '{path}'` converts it.",
            ]
    more = [f"and {number(len(faults) - _NAMED)} more"] if len(faults) > _NAMED else []
    return [f"{where} has {plural(len(faults), 'bad line')}: nothing was spawned", *faults[:_NAMED], *more]


def _report(args: Namespace, outcome: Outcome, registered: RegisteredTask | None, **fields: Any) -> Exit:
    if args.json:
        tasks = [{"task_id": ref.task_id, "created": ref.created} for ref in outcome.spawned]
        say_json(document(**fields, created=sum(ref.created for ref in outcome.spawned), tasks=tasks))
    else:
        say(printable(outcome.text))
    if outcome.done and registered is None:
        note(f"note: no pool has registered {fields['name']!r}, so its parameters were not checked")
    elif outcome.done and registered is not None and not registered.served:
        note(f"note: no pool that knows {fields['name']!r} is running")
    return Exit.DONE
