"""Sets up logging in the processes that dura owns: that of `dura worker`, and those of a pool.

The processes of a pool import the program's modules, but do not run its main block.
"""

import logging
import pickle
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple, TextIO

from dura.base.log import logger_of

stop_logger: Final = logger_of("dura.workers.stopping")
"""Says what a stopping pool waits for. `dura worker` shows these lines, unlike other INFO lines of the pool."""


def log_to_stderr() -> None:
    """Log to stderr the lines for which the application has no handler, keeping the levels that it has set."""
    root, workers = logging.getLogger(), logging.getLogger("dura.workers")
    if _is_set_up(root):
        return
    handler = _Fallback(sys.stderr)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S"))
    root.addHandler(handler)
    if root.level == logging.WARNING:  # Python's default.
        root.setLevel(logging.INFO)
        if not workers.level and not logging.getLogger("dura").level:
            workers.setLevel(logging.WARNING)
            stop_logger.setLevel(logging.INFO)


class LogSetup(NamedTuple):
    """A picklable copy of what `logging.basicConfig` and `setLevel` have set up, for worker processes.

    Only console handlers are included, because other handlers cannot be sent to a process.
    """

    levels: dict[str, int]
    """Log levels by logger name. The root logger's name is the empty string."""
    consoles: list[tuple[type[logging.StreamHandler[TextIO]], str, int, logging.Formatter | None]]
    """The root logger's console handlers, each as (class, "stdout" or "stderr", level, formatter)."""

    @classmethod
    def of_this_process(cls) -> LogSetup:
        """Capture the logging setup of the current process."""
        root = logging.getLogger()
        loggers = {**root.manager.loggerDict, "": root}
        return cls(
            {
                name: each.level
                for name, each in loggers.items()
                if isinstance(each, logging.Logger) and each.level
            },
            [
                (type(each), stream, each.level, each.formatter)
                for each in root.handlers
                # The application's filters and formatters may hide secrets and cannot be copied, so a handler
                # that has them is left out altogether.
                if (type(each) is logging.StreamHandler or type(each) is _Fallback)
                and not each.filters
                and _is_plain(each.formatter)
                for stream in ("stdout", "stderr")
                if each.stream is getattr(sys, stream)
            ],
        )

    def apply(self) -> None:
        """Apply this logging setup to the current process, unless imported modules have already set one up."""
        root = logging.getLogger()
        if _is_set_up(root):
            return
        for name, level in self.levels.items():
            logging.getLogger(name).setLevel(level)
        for kind, stream, level, formatter in self.consoles:
            handler = kind(getattr(sys, stream))
            handler.setLevel(level)
            handler.setFormatter(formatter)
            root.addHandler(handler)


class _Fallback(logging.StreamHandler[TextIO]):
    """A console handler that prints only the lines that no handler of the application takes.

    The application's formatter may hide secrets, which a second copy of the line would reveal.
    """

    def emit(self, record: logging.LogRecord) -> None:
        if all(record.levelno < each.level for each in _own_handlers(record.name)):
            super().emit(record)

    def format(self, record: logging.LogRecord) -> str:
        # Prefer the application's own formatter. It may hide secrets, and these must also stay hidden in
        # the lines printed here, which are below the level of the application's handlers.
        for each in _own_handlers(record.name):
            if each.formatter is not None and type(each.formatter) is not logging.Formatter:
                with suppress(
                    KeyError, ValueError, AttributeError
                ):  # It may need fields that its handler's filters add.
                    return each.formatter.format(record)
        return super().format(record)


def _is_set_up(root: logging.Logger) -> bool:
    """Whether the application has added a handler. `opentelemetry-instrument` adds one to every program."""
    modules = (type(each).__module__ for each in root.handlers)
    return any(not module.startswith("opentelemetry.instrumentation.") for module in modules)


def _own_handlers(name: str) -> Iterator[logging.Handler]:
    """The handlers that the application has given to a logger, or to its ancestors below the root."""
    source = logging.getLogger(name)
    # Skip the handlers of two loggers: dura's lines are the command's output and must be printed, and
    # Django's default handlers print only under DEBUG.
    while source.parent is not None and source.name.partition(".")[0] != "dura" and source.name != "django":
        yield from (each for each in source.handlers if not isinstance(each, logging.NullHandler))
        source = source.parent


def _is_plain(formatter: logging.Formatter | None) -> bool:
    if formatter is None:
        return True
    try:
        pickle.dumps(formatter)
    except pickle.PicklingError, AttributeError, TypeError:  # Its `converter` may be a lambda.
        return False
    return type(formatter) is logging.Formatter
