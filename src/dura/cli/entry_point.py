"""The entry point of `dura`: runs a command, and turns each error into a short message and an exit code."""

import atexit
import gc
import logging
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final
lazy from difflib import get_close_matches
lazy from importlib.metadata import PackageNotFoundError, version

from dura.base.store_address import without_password
from dura.base.system.files.std_streams import prepare_streams
from dura.base.text.argument_parser import abandon_result, without_passwords
from dura.cli.command import CONTENTS, Command, CommandFailed, Exit, Group
from dura.cli.commands import COMMANDS, overall_help
from dura.cli.output import complain, say
from dura.errors import EngineError, InvalidValue, StoreError
lazy from dura.cli.commands.status import unknown_on_error

_YOUNG_OBJECTS: Final = 200_000
"""How many new objects start a garbage collection. A command's modules have fewer, and all of them stay alive."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run one `dura` command, and return its exit code."""
    prepare_streams()
    # `dura upgrade` reports what it did; the engine's log would repeat it.
    logging.getLogger("dura").addHandler(logging.NullHandler())
    if sys.stdout is None:
        complain("standard output is closed, so there is nowhere to print to: nothing was done")
        return Exit.STORE
    words = list(sys.argv[1:] if argv is None else argv)
    try:
        code = _run(words, ends_process=argv is None)
        sys.stdout.flush()  # Flush here, while an error can still be reported.
    except BrokenPipeError:
        abandon_result()
        return Exit.DONE
    except KeyboardInterrupt:
        complain("interrupted")
        return Exit.INTERRUPTED
    except CommandFailed as failure:
        complain(without_passwords(str(failure), words))
        return failure.exit_code
    except StoreError as error:
        complain(str(error))
        return Exit.STORE
    except InvalidValue as error:
        complain(without_passwords(str(error), words))
        return Exit.USAGE
    except EngineError as error:
        complain(str(error))
        return Exit.NOT_DONE
    except UnicodeError as error:
        complain(f"a path or an argument is not valid Unicode text: {error}")
        return Exit.USAGE
    except OSError as error:
        abandon_result()
        complain(f"the operating system reported an error: {error}")
        return Exit.STORE
    return code


def _run(argv: list[str], *, ends_process: bool) -> int:
    if not argv:
        complain("no command given; `dura --help` lists the commands")
        return Exit.USAGE
    first = argv[0]
    if first in ("-h", "--help"):
        say(overall_help() + _where_to_read())
        return Exit.DONE
    if first == "--version":
        say(f"dura {_version()}")
        return Exit.DONE
    if first not in CONTENTS:
        raise CommandFailed(f"there is no command {first!r}; {_command_advice(first)}", Exit.USAGE)
    if ends_process and CONTENTS[first].group is not Group.RUN:
        # Collections would take a fifth of a short command's time. An application keeps Python's settings.
        gc.set_threshold(_YOUNG_OBJECTS)
        atexit.register(gc.freeze)
    command = COMMANDS[first]
    if first != "status":
        return _run_command(command, argv[1:], ends_process=ends_process)
    with unknown_on_error(argv):
        code = _run_command(command, argv[1:], ends_process=ends_process)
        sys.stdout.flush()  # Flush inside the block, so that a check that cannot print its result is UNKNOWN.
    return code


def _command_advice(word: str) -> str:
    """Return what to try in place of a word that is not a command."""
    if word in ("tui", "monitor", "ui", "dashboard"):
        return "`dura --help` lists the commands. To open the monitor, run `dura-tui PATH`"
    synonyms = {"list": "tasks", "ls": "tasks", "show": "task", "logs": "task", "retry": "requeue"}
    meant = [synonyms[word]] if word in synonyms else get_close_matches(word, list(COMMANDS), n=1, cutoff=0.8)
    return "`dura --help` lists the commands" + (f". Did you mean `dura {meant[0]}`?" if meant else "")


def _run_command(command: Command, words: list[str], *, ends_process: bool) -> int:
    try:
        args = command.parser().parse_words(words)
    except SystemExit:
        # The parser has printed the help; it reports errors as CommandFailed.
        return Exit.DONE
    args.ends_process = ends_process
    if command.has_path:
        # `address` opens the store, and `path` names it in messages.
        args.address, args.path = args.path, without_password(args.path)
    return command.run(args)


def _version() -> str:
    try:
        return version("dura-tui")
    except PackageNotFoundError:
        return "(not installed)"


def _where_to_read() -> str:
    """Return the end of `dura --help`, which names the manual's folder. A frozen program has none, and gets ""."""
    package = Path(__file__).parents[1]  # Importing `importlib.resources` would take a fifth of the time.
    folders = [package / "docs"]
    if package.parent.name == "src":
        folders.append(package.parents[1] / "docs")  # A checkout has the pages beside `src`.
    for folder in folders:
        if (folder / "index.md").is_file():
            return (
                f"\n\nThe manual begins with index.md in this folder, which help texts call docs:\n{folder}"
            )
    return ""
