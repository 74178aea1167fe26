"""Hands the set-up of logging to the processes of a pool. They import the program's modules, but do not run its main block."""

from __future__ import annotations

import logging
import pickle
import sys
from typing import NamedTuple


class LogSetup(NamedTuple):
    """What `logging.basicConfig` and `setLevel` have done. Other handlers cannot be sent to a process."""

    levels: dict[str, int]
    """By the name of the logger; that of the root is empty."""
    consoles: list[tuple[str, int, logging.Formatter | None]]
    """The handlers of the root: `stdout` or `stderr`, their level and their format."""

    @classmethod
    def of_this_process(cls) -> LogSetup:
        """Read it."""
        root = logging.getLogger()
        loggers = {**root.manager.loggerDict, "": root}
        return cls(
            {
                name: each.level
                for name, each in loggers.items()
                if isinstance(each, logging.Logger) and each.level
            },
            [
                (stream, each.level, each.formatter)
                for each in root.handlers
                # Filters and formatters of the application may hide secrets, so such a handler is not made without them.
                if type(each) is logging.StreamHandler and not each.filters and _is_plain(each.formatter)
                for stream in ("stdout", "stderr")
                if each.stream is getattr(sys, stream)
            ],
        )

    def apply(self) -> None:
        """Set up this process in the same way, unless the modules that it has imported have done so."""
        root = logging.getLogger()
        if root.handlers:
            return
        for name, level in self.levels.items():
            logging.getLogger(name).setLevel(level)
        for stream, level, formatter in self.consoles:
            handler = logging.StreamHandler(getattr(sys, stream))
            handler.setLevel(level)
            handler.setFormatter(formatter)
            root.addHandler(handler)


def _is_plain(formatter: logging.Formatter | None) -> bool:
    if formatter is None:
        return True
    try:
        pickle.dumps(formatter)
    except (pickle.PicklingError, AttributeError, TypeError):  # Its `converter` may be a lambda.
        return False
    return type(formatter) is logging.Formatter
