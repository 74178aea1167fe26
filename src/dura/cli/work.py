"""The command that runs workers."""

from __future__ import annotations

import importlib
import logging
import os
import sys
import traceback
from argparse import Namespace
from typing import TYPE_CHECKING

from dura.cli.exits import CommandFailed, Exit
from dura.cli.output import complain, note
from dura.display import plural

if TYPE_CHECKING:
    from dura.app.application import Dura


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
