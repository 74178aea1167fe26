"""The command that runs workers."""

from __future__ import annotations

import importlib
import logging
import os
import sys
import traceback
from argparse import ArgumentParser, Namespace
from typing import TYPE_CHECKING

from dura.cli import arguments, values
from dura.cli.command import Group, command
from dura.cli.exits import CommandFailed, Exit
from dura.cli.output import complain, note
from dura.display import plural

if TYPE_CHECKING:
    from dura.app.application import Dura


def _worker_arguments(parser: ArgumentParser) -> None:
    arguments.add(
        parser,
        "app",
        "MODULE:APP",
        "the module and its application; APP can be left out if there is only one",
    )
    arguments.add(
        parser,
        "--workers",
        "N",
        "tasks that run at the same time, each on a thread (default 4)",
        values.count,
        default=4,
    )
    help_text = "async tasks that run at the same time, in addition (default 100)"
    arguments.add(parser, "--concurrency", "N", help_text, values.count, default=100)
    arguments.add(parser, "--queue", "QUEUE", "only tasks of this queue; can be repeated", action="append")
    help_text = "processes to spread the workers over, for tasks that compute in Python (default 1)"
    arguments.add(parser, "--processes", "N", help_text, values.count, default=1)
    help_text = "how long running tasks may take to finish after Ctrl-C or SIGTERM (default 10s)"
    arguments.add(parser, "--grace", "DURATION", help_text, values.short_duration, default=10.0)


@command(
    name="worker",
    group=Group.RUN,
    summary="run the tasks of an application: dura worker MODULE:APP",
    about=(
        "Imports MODULE, whose `APP = Dura(...)` has the tasks, and runs workers for them until Ctrl-C or "
        "SIGTERM. They finish what they have begun, for up to ten seconds."
    ),
    takes="MODULE:APP",
    has_path=False,
    arguments=_worker_arguments,
    examples=("dura worker shop:app --workers 8", "dura worker shop:app --queue mail --queue reports"),
)
def worker(args: Namespace) -> Exit:
    """Run workers for the tasks of an application, until Ctrl-C or SIGTERM."""
    app = _find_app(args.app)
    if not logging.getLogger().handlers:
        logging.basicConfig(
            stream=sys.stderr,
            level=logging.INFO,
            format="%(asctime)s %(levelname)s %(message)s",
            datefmt="%H:%M:%S",
        )
        logging.getLogger("dura.workers").setLevel(logging.WARNING)
    tasks = ", ".join(app.tasks)
    note(
        f"{plural(args.workers, 'worker')} on {app.engine.db_path} for {tasks or 'no tasks'}. Ctrl-C stops them."
    )
    app.run(
        args.workers, concurrency=args.concurrency, queues=args.queue or None, processes=args.processes,
        grace=args.grace,
    )  # fmt: skip
    return Exit.DONE


def _find_app(name: str) -> Dura:
    """Import `module:app`, or the only application of `module`. The working folder comes first."""
    from dura.app.application import Dura

    module_name, _, variable = name.partition(":")
    if module_name.endswith(".py"):
        module_name = module_name.removesuffix(".py").replace(os.sep, ".")
    sys.path.insert(0, os.getcwd())
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise _broken(module_name) from error
        raise CommandFailed(
            f"there is no module {error.name!r} here. Run this where {error.name}.py is, or install it.",
            Exit.USAGE,
        ) from None
    except Exception as error:
        raise _broken(module_name) from error
    apps = {key: value for key, value in vars(module).items() if isinstance(value, Dura)}
    if variable in apps:
        return apps[variable]
    if not variable and len(apps) == 1:
        return next(iter(apps.values()))
    found = (
        f"It has {', '.join(f'{module_name}:{key}' for key in apps)}"
        if apps
        else "It has no `app = Dura(...)`"
    )
    what = (
        f"module {module_name} has no Dura named {variable!r}"
        if variable
        else f"say which app of {module_name}"
    )
    raise CommandFailed(f"{what}. {found} at its top level.", Exit.USAGE)


def _broken(module: str) -> CommandFailed:
    """The error for a module that cannot be imported, after its traceback."""
    for line in traceback.format_exc().splitlines():
        complain(line) if line.startswith("Traceback") else note(line)
    return CommandFailed(f"module {module} cannot be imported; its error is above", Exit.USAGE)
