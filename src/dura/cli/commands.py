"""Every command of `dura`: its help, its arguments, and the function that runs it."""

from __future__ import annotations

import argparse
import textwrap
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, NoReturn

from dura.cli import act, answer, arguments, copy, maintain, show, work
from dura.cli.exits import MEANINGS, CommandFailed, Exit
from dura.command_line import Parser, address, advised, without_value

_WIDTH: Final = 79


class _Parser(Parser):
    """Reports errors in two lines, and allows options between positional arguments."""

    _words: Sequence[str] = ()

    def error(self, message: str) -> NoReturn:
        message = advised(message, self._words)
        raise CommandFailed(f"{message}\n`{self.prog} --help` shows what it takes", Exit.USAGE)

    def parse_words(self, words: list[str]) -> argparse.Namespace:
        """Parse a command line, options anywhere."""
        self._words = words
        if (word := without_value(words)) is not None:
            self.error(f"{word!r} gives no value")
        # `parse_intermixed_args` parses twice, and forgets the `--` the second time.
        return self.parse_args(words) if "--" in words else self.parse_intermixed_args(words)


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A command."""

    name: str
    summary: str
    """One line for the list of commands."""
    about: str
    """The beginning of its own help."""
    takes: str = ""
    """Its usage after PATH."""
    has_path: bool = True
    """Whether its first argument is a store's file, and it can print JSON."""
    arguments: Callable[[argparse.ArgumentParser], None]
    """Adds its arguments, except for PATH."""
    run: Callable[[argparse.Namespace], Exit]
    examples: tuple[str, ...]

    def parser(self) -> _Parser:
        """Its parser."""
        parser = _Parser(
            prog=f"dura {self.name}",
            usage=" ".join(filter(None, ("%(prog)s", "PATH" * self.has_path, self.takes, "[OPTIONS]"))),
            description=textwrap.fill(self.about, _WIDTH),
            epilog="examples:\n" + "\n".join(f"  {example}" for example in self.examples),
            formatter_class=argparse.RawDescriptionHelpFormatter,
            allow_abbrev=False,
        )
        if self.has_path:
            parser.add_argument(
                "path",
                metavar="PATH",
                type=address,
                help="the store's file, or its postgresql:// address",
            )
        self.arguments(parser)
        if self.has_path:
            parser.add_argument("--json", action="store_true", help="print JSON")
        return parser


_SHOW: Final = (
    Command(
        name="status",
        summary="how the store is doing, on one page",
        about=(
            "Tasks by queue, name and state, runs that are ready, workers, the next leases to expire, the "
            "next sleeping runs to be due, awaited events, the latest failures, and the size of the file."
        ),
        arguments=arguments.status,
        run=show.status,
        examples=("dura status orders.db", "dura status orders.db --json | jq .totals"),
    ),
    Command(
        name="tasks",
        summary="list tasks",
        about=(
            "Lists the tasks that match all options. With --sort due and no --state, only running and "
            "sleeping tasks are listed."
        ),
        arguments=arguments.tasks,
        run=show.tasks,
        examples=(
            "dura tasks orders.db --state failed --name 'charge_*'",
            "dura tasks orders.db --text ord_17",
            "dura tasks orders.db --filter 'name:import_* -queue:mail error:timeout age>5m'",
            "dura tasks orders.db --state failed --limit 1000 --json | jq -r '.tasks[].task_id'",
        ),
    ),
    Command(
        name="task",
        summary="everything about one task",
        about="Progress, steps, attempts, failures with their tracebacks, log, parameters and result of one task.",
        takes="ID",
        arguments=arguments.task,
        run=show.task,
        examples=("dura task orders.db 7f3a9c12", "dura task orders.db 7f3a9c12 --failures 5 --log 100"),
    ),
    Command(
        name="leases",
        summary="running tasks, the next lease to expire first",
        about="Lists running tasks with their workers, the next lease to expire first.",
        arguments=arguments.leases,
        run=show.leases,
        examples=("dura leases orders.db",),
    ),
    Command(
        name="sleeping",
        summary="sleeping tasks, the next one due first",
        about="Lists sleeping tasks and what they wait for, the next one due first.",
        arguments=arguments.leases,
        run=show.sleeping,
        examples=("dura sleeping orders.db",),
    ),
    Command(
        name="events",
        summary="events that tasks wait for, and emitted events",
        about=(
            "Lists events that tasks wait for, the next deadline first, then emitted events, the latest "
            "first."
        ),
        arguments=arguments.events,
        run=show.events,
        examples=("dura events orders.db", "dura events orders.db --like approved:"),
    ),
    Command(
        name="questions",
        summary="questions that tasks ask people",
        about="Lists the questions that can be answered, the next one to expire first.",
        arguments=arguments.questions,
        run=show.questions,
        examples=("dura questions orders.db",),
    ),
    Command(
        name="schedules",
        summary="schedules, when they are due, and their latest tasks",
        about="Lists the schedules that workers have registered. One is overdue if no worker that has it is running.",
        arguments=arguments.schedules,
        run=show.schedules,
        examples=("dura schedules orders.db", "dura schedules orders.db --json | jq '.schedules[].next_at'"),
    ),
    Command(
        name="state",
        summary="the key-value state: namespaces, keys, a value",
        about=(
            "Lists the namespaces, or the keys and values of one, or prints one value as JSON. Namespaces "
            "that begin with dura. are the engine's own."
        ),
        takes="[NAMESPACE [KEY]]",
        arguments=arguments.state,
        run=show.state,
        examples=(
            "dura state orders.db",
            "dura state orders.db poller",
            "dura state orders.db poller cursor | jq .since",
        ),
    ),
    Command(
        name="audit",
        summary="what operators did, to what, when and why",
        about="Lists what operators did with this command or the terminal monitor, the latest first.",
        arguments=arguments.audit,
        run=show.audit,
        examples=("dura audit orders.db", "dura audit orders.db --json | jq '.audit[].value'"),
    ),
)

_ACT: Final = (
    Command(
        name="emit",
        summary="emit an event and wake the tasks that wait for it",
        about=(
            "An event can be emitted only once. If the name was emitted before, nothing changes and the "
            "exit code is 1."
        ),
        takes="EVENT",
        arguments=arguments.emit,
        run=act.emit,
        examples=(
            """dura emit orders.db approved:ord_1 --payload '{"by": "ana"}' --reason 'phoned'""",
            "fetch-rates | dura emit orders.db rates:2026-01-05 --payload-file -",
        ),
    ),
    Command(
        name="answer",
        summary="answer a question that a task asks, or show it",
        about=(
            "Shows the question, its details and what can be answered, or answers it. The first answer counts. "
            "If there was one before, the exit code is 1."
        ),
        takes="TASK [ANSWER]",
        arguments=arguments.answer,
        run=answer.answer,
        examples=(
            "dura answer orders.db 7f3a9c12",
            "dura answer orders.db 7f3a9c12 yes --reason 'phoned'",
            """dura answer orders.db 7f3a9c12 '{"hotel": "Ritz", "nights": 2}' --step book""",
        ),
    ),
    Command(
        name="extend",
        summary="extend the lease of a running task",
        about="The time is counted from now. A lease is never shortened.",
        takes="ID [ID ...] (--by SECONDS | --until TIME)",
        arguments=arguments.extend,
        run=act.extend,
        examples=("dura extend orders.db 7f3a9c12 --by 600", "dura extend orders.db 7f3a9c12 --by 15m"),
    ),
    Command(
        name="requeue",
        summary="give failed or cancelled tasks a new attempt, due now",
        about=(
            "The tasks get at least one more attempt, whatever their limit. Finished steps are kept, "
            "unless an option says otherwise."
        ),
        takes="ID [ID ...]",
        arguments=arguments.requeue,
        run=act.requeue,
        examples=(
            "dura requeue orders.db 7f3a9c12 --reason 'bank is back'",
            "dura requeue orders.db 7f3a9c12 --from-step charge",
            "dura tasks orders.db --state failed --json | jq -r '.tasks[].task_id' |\n"
            "    xargs dura requeue orders.db",
        ),
    ),
    Command(
        name="cancel",
        summary="cancel tasks that have not ended",
        about=(
            "A running handler is stopped at its next call to the engine. Nothing that it does after that "
            "is stored. A task that can undo its finished steps does so first. Its children are cancelled too."
        ),
        takes="ID [ID ...]",
        arguments=arguments.cancel,
        run=act.cancel,
        examples=("dura cancel orders.db 7f3a9c12 0b6de2f4 --reason 'ordered twice'",),
    ),
    Command(
        name="wake",
        summary="make delayed, backed-off or deferred tasks due now",
        about=(
            "Ends a delay, a backoff or a deferral. To wake a task that waits for an event, emit the "
            "event. A sleep inside a step cannot be ended."
        ),
        takes="ID [ID ...]",
        arguments=arguments.wake,
        run=act.wake,
        examples=("dura wake orders.db 7f3a9c12",),
    ),
    Command(
        name="release",
        summary="take running tasks away from workers that hang or are dead",
        about=(
            "Other workers can take the tasks over at once. A worker that still runs may finish its present "
            "step, but can store nothing more."
        ),
        takes="ID [ID ...]",
        arguments=arguments.release,
        run=act.release,
        examples=("dura release orders.db 7f3a9c12 --reason 'vm 3 hangs'",),
    ),
    Command(
        name="pause",
        summary="pause a queue, so that no worker starts its tasks",
        about=(
            "Running tasks go on. The others wait, also those whose delay ends meanwhile, until "
            "`dura resume`. If the queue was paused before, nothing changes and the exit code is 1."
        ),
        takes="QUEUE",
        arguments=arguments.pause,
        run=act.pause,
        examples=("dura pause orders.db mail --reason 'the mail server is down'",),
    ),
    Command(
        name="resume",
        summary="resume a paused queue",
        about="If the queue is not paused, nothing changes and the exit code is 1.",
        takes="QUEUE",
        arguments=arguments.pause,
        run=act.resume,
        examples=("dura resume orders.db mail",),
    ),
    Command(
        name="schedule",
        summary="pause, resume or delete a schedule, or run it now",
        about=(
            "A paused schedule spawns no tasks, and does not make up for them when it is resumed. `run` spawns "
            "one more task now. `delete` is for a schedule that no program has any more. If nothing changes, "
            "the exit code is 1."
        ),
        takes="ACTION NAME",
        arguments=arguments.schedule,
        run=act.schedule,
        examples=(
            "dura schedule orders.db pause nightly --reason 'the supplier is down'",
            "dura schedule orders.db run nightly",
        ),
    ),
    Command(
        name="set-state",
        summary="set a key of the state",
        about="Sets a key to a JSON value. With --seen-at, only if the key has not changed since.",
        takes="NAMESPACE KEY (--value JSON | --value-file FILE)",
        arguments=arguments.set_state,
        run=act.set_state,
        examples=("""dura set-state orders.db poller cursor --value '{"page": 3}' --reason 'skip page 2'""",),
    ),
    Command(
        name="delete-state",
        summary="delete a key of the state",
        about="Deletes a key. With --seen-at, only if it has not changed since.",
        takes="NAMESPACE KEY",
        arguments=arguments.delete_state,
        run=act.delete_state,
        examples=("dura delete-state orders.db poller cursor --reason 'read from the beginning'",),
    ),
)

_MAINTAIN: Final = (
    Command(
        name="cleanup",
        summary="remove tasks that ended long ago",
        about=(
            "Removes tasks with their attempts, steps and waits, and events that are no longer needed. "
            "State is never removed. Workers can go on working."
        ),
        arguments=arguments.cleanup,
        run=maintain.cleanup,
        examples=(
            "dura cleanup orders.db --dry-run",
            "dura cleanup orders.db",
            "dura cleanup orders.db --older-than 12h",
        ),
    ),
    Command(
        name="check",
        summary="check the store for damage",
        about=(
            "Runs SQLite's integrity check, then checks every rule of the store. Reads the whole file. "
            "The exit code is 1 if anything is wrong."
        ),
        arguments=arguments.check,
        run=maintain.check,
        examples=("dura check orders.db", "dura check orders.db --repair"),
    ),
    Command(
        name="upgrade",
        summary="upgrade a store of an older version; compact the file",
        about=(
            "Upgrades the file in one transaction and reports what it repaired. Stop the programs that "
            "use the store first."
        ),
        arguments=arguments.upgrade,
        run=maintain.upgrade,
        examples=(
            "dura upgrade orders.db",
            "dura upgrade orders.db --compact",
            "dura upgrade --adopt application.db",
        ),
    ),
    Command(
        name="copy",
        summary="move a store to PostgreSQL, or back to a file",
        about=(
            "Closes the store for all writes, copies it to TARGET, and checks the result. Running tasks arrive "
            "pending. PATH stays closed, so this is not a backup. If the command is interrupted, repeat it."
        ),
        takes="TARGET",
        arguments=arguments.copy,
        run=copy.copy,
        examples=(
            "dura copy orders.db postgresql://shop@db.internal/shop",
            "dura copy postgresql://shop@db.internal/shop new.db",
            "dura copy orders.db --abort",
        ),
    ),
)

_RUN: Final = (
    Command(
        name="worker",
        summary="run the tasks of an application: dura worker MODULE:APP",
        about=(
            "Imports MODULE, whose `APP = Dura(...)` has the tasks, and runs workers for them until Ctrl-C or "
            "SIGTERM. They finish what they have begun, for up to ten seconds."
        ),
        takes="MODULE:APP",
        has_path=False,
        arguments=arguments.worker,
        run=work.worker,
        examples=("dura worker shop:app --workers 8", "dura worker shop:app --queue mail --queue reports"),
    ),
)

_GROUPS: Final = (
    ("show (never changes anything)", _SHOW),
    ("act (every action is written to the audit)", _ACT),
    ("maintain the file", _MAINTAIN),
    ("run tasks", _RUN),
)

COMMANDS: Final = {command.name: command for _, group in _GROUPS for command in group}
"""Every command by its name."""


def overall_help() -> str:
    """The text of `dura --help`."""
    lines = [
        "usage: dura COMMAND PATH ...",
        "       dura COMMAND --help | dura --help | dura --version",
        "",
        "Show what is in a dura store, and change it. PATH is its file or its address.",
    ]
    for title, group in _GROUPS:
        lines += ["", f"{title}:", *(f"  {command.name:<12} {command.summary}" for command in group)]
    lines += [
        "",
        "On a terminal, lists have the columns that fit, and ids are cut to their last eight",
        "characters, which every command accepts. In a pipe nothing is cut. For scripts, use",
        "--json. Notes and errors go to standard error.",
        "",
        "exit codes:",
        *(f"  {int(code):>3}  {meaning}" for code, meaning in MEANINGS.items()),
    ]
    return "\n".join(lines)
