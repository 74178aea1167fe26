"""Intercepts the lines that tasks log, in order to store them and to suppress repeats during a replay.

It wraps `Logger.handle`, and passes on all lines from outside of tasks untouched. The alternatives do not
work. A handler on the root logger would tell `basicConfig`, Flask and Python's last-resort handler that
logging has been set up. A filter would miss loggers that are created later. Sentry wraps `callHandlers`, so a
repeat must be stopped before that.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, cast

from dura.store.current import CurrentClaim, current
from dura.workers.journal import note_line

Withholds = Callable[[logging.LogRecord, Callable[[], object]], bool]
"""Takes a record and a function that logs it. Returns whether the record must not be logged now."""

_owners: Final[set[object]] = set()
"""The pools and sandboxes that are running. Lines are stored only while there is one."""

_withholds: Withholds | None = None
_wrappers: Final[dict[str, object]] = {}


def start_storing(owner: object) -> None:
    """Store the lines of tasks until `stop_storing` is called with the same owner."""
    _wrap_handle()
    _owners.add(owner)


def stop_storing(owner: object) -> None:
    """Undo `start_storing`. The wrapper stays, since another library may have wrapped it in turn."""
    _owners.discard(owner)


def withhold_with(withholds: Withholds) -> None:
    """Set the function that is asked before each line of a task is logged."""
    global _withholds
    _withholds = withholds
    _wrap_handle()


def _wrap_handle() -> None:
    handle = logging.Logger.handle

    @wraps(handle)
    def handle_in_task(self: logging.Logger, record: logging.LogRecord) -> None:
        claim = current.get()
        if claim is None or str(record.name).partition(".")[0] == "dura":
            return handle(self, record)
        logger = cast("logging.Logger", _StoringLogger(self, claim)) if _owners else self
        if _withholds is None or not _withholds(record, partial(handle, logger, record)):
            handle(logger, record)
        return None

    # Only the first call wraps, even if two pools start at the same moment.
    if _wrappers.setdefault("handle", handle_in_task) is handle_in_task:
        logging.Logger.handle = handle_in_task  # type: ignore[method-assign]


class _StoringLogger:
    """A proxy for a logger during one call of `Logger.handle`, which stores the record that passes its filters.

    `handle` does not report whether the filters let a record pass, so the proxy intercepts `callHandlers`.
    """

    def __init__(self, logger: logging.Logger, claim: CurrentClaim) -> None:
        self.__logger, self.__claim = logger, claim

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__logger, name)

    def callHandlers(self, record: logging.LogRecord) -> None:  # noqa: N802 - the library's name
        logger = self.__logger
        # The handlers come first, because their filters may remove secrets from the record.
        logger.callHandlers(record)
        while logger.propagate and logger.parent is not None:
            logger = logger.parent
        if logger is logging.root:
            note_line(self.__claim, record)
