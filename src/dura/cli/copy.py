"""The command that moves a store between a file and PostgreSQL."""

from __future__ import annotations

from argparse import Namespace
from contextlib import closing

from dura.address import is_server, without_password
from dura.cli.act import open_engine
from dura.cli.exits import CommandFailed, Exit
from dura.cli.output import note, progress, say, say_json
from dura.display import plural, printable
from dura.errors import StoreError, StoreMoved, StoreNotFound


def copy(args: Namespace) -> Exit:
    """Move a store to another address, or call that off."""
    if args.abort == (args.target is not None):
        raise CommandFailed("give either a TARGET or --abort", Exit.USAGE)
    return _abort(args) if args.abort else _move(args)


def _move(args: Namespace) -> Exit:
    from dura.engine import DurableEngine
    from dura.engine.base import actor_of
    from dura.store.copying import Copy
    from dura.store.core.marks import mark_of, require_permission

    if not (is_server(args.path) or is_server(args.target)):
        raise CommandFailed(
            "PATH or TARGET must be a postgresql:// address. This command moves a store and closes the old one.\n"
            "To back up a file: sqlite3 PATH \"VACUUM INTO 'copy.db'\"",
            Exit.USAGE,
        )
    if without_password(args.path) == without_password(args.target):
        raise CommandFailed("PATH and TARGET are the same store", Exit.USAGE)
    by, timeout = actor_of(args.actor, args.reason), int(args.lock_timeout * 1000)
    with open_engine(args) as source:
        mark = source.database.read(mark_of)
        if mark is None:
            source.database.write(require_permission)  # Before the target is created.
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
                    "the copy is not finished: repeat the command, or call it off with --abort in place of TARGET"
                )
            raise
    if args.json:
        say_json({"path": source.db_path, "target": target.db_path, "rows": rows})
    elif rows is None:
        say(printable(f"{source.db_path} has moved to {target.db_path} already: nothing was changed"))
    else:
        say(printable(f"moved {plural(rows['tasks'], 'task')} to {target.db_path}, and checked every row"))
    if rows is not None:
        note(f"{source.db_path} refuses work from now on: restart your programs with the new address")
        note(
            "only dura's tables were copied: if your application keeps tables in the same database, move them yourself"
        )
    return Exit.DONE


def _abort(args: Namespace) -> Exit:
    from dura.store.copying import abort

    with open_engine(args) as source:
        target = abort(source.database)
    if args.json:
        say_json({"path": source.db_path, "target": target, "rows": None})
    elif target is None:
        say(printable(f"{source.db_path} is not being copied: nothing was changed"))
    else:
        say(printable(f"called off the copy: {source.db_path} accepts work again"))
        note(f"{target} still refuses work: remove it, or copy to it again, which starts from the beginning")
    return Exit.DONE
