"""The exit codes of the `dura` command, which scripts depend on."""

from __future__ import annotations

from enum import IntEnum
from typing import Final


class Exit(IntEnum):
    """How a command ended."""

    DONE = 0
    NOT_DONE = 1
    USAGE = 2
    STORE = 3
    INTERRUPTED = 130


MEANINGS: Final = {
    Exit.DONE: "done",
    Exit.NOT_DONE: "the action was refused, nothing was found, or a check found a problem",
    Exit.USAGE: "the command line is wrong; nothing was done",
    Exit.STORE: "the store is missing, busy, too old or unusable, or an OS error occurred",
    Exit.INTERRUPTED: "interrupted by Ctrl-C",
}
"""The description of each exit code in `dura --help`."""


class Health(IntEnum):
    """The exit codes of `dura status --check`, which follow the convention of Nagios plugins."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


class CommandFailed(Exception):  # noqa: N818
    """Ends a command with a message of one or two lines and an exit code."""

    def __init__(self, message: str, exit_code: Exit = Exit.NOT_DONE) -> None:
        super().__init__(message)
        self.exit_code = exit_code
