"""The command-line arguments of `dura-tui`, and which of them exclude each other. Nothing here loads Textual."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NoReturn, TypeVar

from dura.command_line import Parser, address, advised, without_passwords, without_value, wrapped
from dura.text.durations import parse_duration
from dura_tui.format import printable
from dura_tui.settings import config
from dura_tui.settings.alerts import parse_alert

Parsed = TypeVar("Parsed")

WRONG: Final = 2
"""The exit code of wrong arguments and settings."""

_NOTES: Final = (
    "--once, --json, --watch and --version open no screen, and ignore the settings.\n\n"
    "--once prints the whole store, or the view that you name. In printed output, --sort applies only to "
    "the tasks, and an exceeded --alert is a warning that leaves the exit code at 0.\n\n"
    "--json prints one document for each store, and the field file.path says which store it is. A "
    "document has the fields of `dura status --json` and of a snapshot. The parts that the chosen view "
    "does not read are empty. To print the keys of the state, use `dura state`.\n\n"
    "--watch prints a task's history, log, progress, messages and streams. In a pipe, text is printed in "
    'whole lines. If the task withdraws text that was already printed, a line with the word "withdrawn" '
    "follows.\n\n"
    "exit codes:\n"
    "    0  success; with --watch, the task has completed\n"
    "    1  the store cannot be read, or the output cannot be written\n"
    "    2  the arguments or the settings are wrong, or several tasks match\n"
    "    3  with --watch: the task has failed\n"
    "    4  with --watch: the task was cancelled\n"
    "    5  with --watch: there is no such task\n"
    "    6  with --watch: the task has not ended within --timeout\n"
    "  129  the terminal was closed, or did not respond\n"
    "  130  interrupted"
)


def make_parser() -> argparse.ArgumentParser:
    """The parser. Wrong arguments end the process with code 2 and a message."""
    parser = _Parser(
        prog="dura-tui",
        description="Watch a dura store in the terminal, and act on it. Press ? for the keys.",
        epilog=wrapped(_NOTES),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "paths",
        nargs="*",
        metavar="path",
        type=address,
        help="the store's file or postgresql:// address, or several",
    )
    parser.add_argument("--read-only", action="store_true", help="refuse every action")
    parser.add_argument("--reveal", action="store_true", help="show values that may be secret")
    parser.add_argument(
        "--refresh",
        type=_argument(config.refresh_seconds),
        metavar="SECONDS",
        help=f"the time between two reads of the store (default {config.DEFAULT_REFRESH:g})",
    )
    parser.add_argument(
        "--slow",
        action="store_true",
        help=f"for a slow connection: refresh every {config.SLOW_REFRESH:g} seconds, without mouse and animation",
    )
    parser.add_argument("--view", metavar="NAME", help="the view to open first, for example failures")
    parser.add_argument(
        "--filter",
        metavar="LINE",
        help='filter that view, or the tasks if there is no --view; for example "name:import_* age>5m"',
    )
    parser.add_argument(
        "--sort",
        metavar="COLUMN",
        help="sort by this column, or by newest or oldest; --sort=-COLUMN reverses the order",
    )
    parser.add_argument(
        "--no-mouse", action="store_true", help="leave the mouse to the terminal, so that you can select text"
    )
    parser.add_argument("--theme", choices=config.THEMES, help="the colours")
    parser.add_argument(
        "--alert",
        type=_argument(parse_alert),
        action="append",
        default=[],
        metavar="LIMIT",
        help=(
            'raise an alert when "oldest-due>5m", "failures-per-minute>3" or "wal-size>64MB"; the first '
            "word of the name is enough, and a limit may be written like 1h 30m, 12.3k or 64MiB; repeatable"
        ),
    )
    parser.add_argument(
        "--config", metavar="FILE", help=f"read the settings from this file (default {config.default_path()})"
    )
    parser.add_argument(
        "--print-config",
        action="store_true",
        help="print a commented file of settings with all defaults, and exit",
    )
    parser.add_argument(
        "--once",
        action="store_true",
        help="print tables once, and exit; this is the default without a terminal",
    )
    parser.add_argument("--json", action="store_true", help="print JSON once, and exit")
    parser.add_argument(
        "--watch",
        metavar="TASK",
        help="follow one task, given by at least 4 characters of its id, until it ends; the exit code is its outcome",
    )
    parser.add_argument(
        "--timeout",
        type=_argument(partial(parse_duration, bare_seconds=True, short=True)),
        metavar="DURATION",
        help="with --watch: give up after this time, for example 10m",
    )
    parser.add_argument(
        "--demo", action="store_true", help="watch a live demo store, which is removed at the end"
    )
    parser.add_argument("--version", action="store_true", help="print the version and exit")
    return parser


class _Parser(Parser):
    """Refuses arguments that exclude each other."""

    _words: Sequence[str] = ()

    def error(self, message: str) -> NoReturn:
        """Print what is wrong, and exit."""
        said = printable(without_passwords(advised(message, self._words), self._words))
        self.exit(WRONG, f"dura-tui: {said}\n          see `dura-tui --help`\n")

    def parse_args(self, args: Sequence[str] | None = None, namespace: None = None) -> argparse.Namespace:  # type: ignore[override]
        words = sys.argv[1:] if args is None else list(args)
        self._words = words
        if (word := without_value(words)) is not None:
            self.error(f"{word!r} gives no value")
        options = super().parse_args(words, namespace)
        options.paths = list(dict.fromkeys(options.paths))
        if options.demo and options.paths:
            self.error("--demo makes its own file: leave out the path")
        if options.watch is not None and (options.demo or options.once or options.json):
            self.error("--watch follows one task of one store: leave out --demo, --once and --json")
        if options.watch is not None and (options.view or options.filter or options.sort):
            self.error("--watch follows one task: leave out --view, --filter and --sort")
        if options.watch is not None and len(options.paths) > 1:
            self.error("--watch follows one task of one store: give one path")
        if options.timeout is not None and options.watch is None:
            self.error("--timeout is for --watch")
        if not (options.demo or options.print_config or options.version or options.paths):
            self.error(
                f"which store? Give the path of its file{', or --demo' if options.watch is None else ''}"
            )
        return options


def _argument(parse: Callable[[str], Parsed]) -> Callable[[str], Parsed]:
    """Have argparse show why a value is wrong."""

    def read(text: str) -> Parsed:
        try:
            return parse(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    return read
