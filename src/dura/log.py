"""The loggers of dura. They hide secrets and escape control characters in messages and tracebacks, and never raise.

A handler's error may contain anything, and logs are kept, copied and sent on. So each record is redacted before the application's
log handlers get it. If one of them fails, or an error cannot be formatted, the message is lost, but not the run or the worker.

Nothing in an error can pass for a line of the log: a message is one line, and the lines of a `Stack` and the further lines of an error in
a traceback are indented.
"""

from __future__ import annotations

import logging
import os
import re
import sys
import traceback
from collections.abc import Hashable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

from dura.errors import InvalidValue
from dura.redaction import HIDE_VARIABLE, SHOW_VARIABLE, Redaction
from dura.text.display import printable, printable_lines

FAILURE_MARK: Final = "dura_failure"
"""The attribute that the records of `log_failure` have."""

_LONGEST_TEXT: Final = 20_000
_LONGEST_TRACEBACK: Final = 100_000
"""How many characters of a message or an error's text, and of a whole traceback or stack, are logged. Redacting and escaping are slow."""

_MARGIN: Final = 4_000
"""How far beyond a cut secrets are looked for. Some are only recognised by what follows them, such as the password in a URL."""

_MOST_SUBJECTS: Final = 10_000

_CANARY: Final = logging.getLogger("dura._canary")
"""Is disabled once `dictConfig` or `fileConfig` has disabled all existing loggers, as they do by default.

That must not hide failed tasks. Otherwise, a logger is disabled because the application has singled it out.
"""


class Log(logging.LoggerAdapter[logging.Logger]):
    """A logger that never raises."""

    def log(self, level: int, msg: object, *args: object, stacklevel: int = 2, **kwargs: Any) -> None:
        """Log a message. If that fails, print the error to standard error, unless `logging.raiseExceptions` is off."""
        if _CANARY.disabled:
            self.logger.disabled = False
        try:
            super().log(level, msg, *args, stacklevel=stacklevel, **kwargs)
        except Exception as error:  # noqa: BLE001 - handlers and filters are the application's
            if logging.raiseExceptions and sys.stderr is not None:
                with suppress(Exception):
                    # The error that was to be logged is often its context.
                    trace, _ = _redacted_trace(_present_rules(), traceback.format_exception(error))
                    sys.stderr.writelines(f"{line}\n" for line in printable_lines(trace))


class Once:
    """Remembers the subjects of warnings, so that each is logged once."""

    def __init__(self) -> None:
        self._first: dict[Hashable, object] = {}

    def __contains__(self, subject: Hashable) -> bool:
        return subject in self._first

    def is_first(self, subject: Hashable) -> bool:
        """Return True to the first caller that names this subject, on whichever thread."""
        if len(self._first) > _MOST_SUBJECTS:  # A program may generate the names of its tasks.
            self._first.clear()
        caller = object()
        return self._first.setdefault(subject, caller) is caller


class Stack(str):
    """The last argument of a message that ends with `%s`. It is printed below the message, on indented lines."""

    __slots__ = ()


def logger_of(name: str) -> Log:
    """Return the logger with this name; it hides secrets."""
    logger = logging.getLogger(name)
    logger.addFilter(_make_safe)
    return Log(logger, {})


def log_failure(
    name: str, task_id: str, why: object, *, step: str | None = None, asks: bool = False, exc_info: Any = None
) -> None:
    """Log that a task, or one of its steps, gets no further attempt. `asks`: whether the task asks before undo.

    The hooks hear of the failure if it ends the task. The record is marked, so that an error tracker does not report it twice.
    """
    log = Log(logger_of("dura.app").logger, {FAILURE_MARK: True})
    write = partial(log.log, exc_info=exc_info, stacklevel=3)
    if step is not None:
        write(logging.WARNING, "%s: step %r of task %s failed permanently: %s", name, step, task_id, why)
    else:
        what = "failed, and waits for your decision to resume or undo" if asks else "failed permanently"
        write(logging.ERROR, "%s: task %s %s: %s", name, task_id, what, why)


def _make_safe(record: logging.LogRecord) -> bool:
    """Redact and escape a log record. It is a filter that lets every record pass."""
    rules = _present_rules()
    message = record.getMessage()
    stack = record.args[-1] if isinstance(record.args, tuple) and record.args else None
    if isinstance(stack, Stack):
        lines = printable_lines(_redacted(rules, stack.rstrip(), _LONGEST_TRACEBACK))
        shown = "\n  ".join([printable(_redacted(rules, message.removesuffix(stack))), *lines])
    else:
        shown = printable(_redacted(rules, message))
    if shown != message:
        record.msg, record.args = shown, ()
    if record.exc_info:
        pieces = traceback.format_exception(*record.exc_info)
        hidden, is_whole = _redacted_trace(rules, pieces)
        if (shown := "\n".join(printable_lines(hidden))) != "".join(pieces).rstrip():
            # Formatters use `exc_text` if it is set.
            record.exc_text = shown
        if not is_whole:
            record.exc_info = None
    return True


def _redacted(rules: Redaction, text: str, longest: int = _LONGEST_TEXT) -> str:
    """Hide secrets, and leave out the end of a long text. The end cannot be kept, since the name of a secret in it may be cut off."""
    if len(text) <= longest + _MARGIN:
        return rules.text(text)
    return f"{rules.text(text[: longest + _MARGIN])[:-_MARGIN]} ... (cut from {len(text)} characters)"


def _redacted_trace(rules: Redaction, pieces: list[str]) -> tuple[str, bool]:
    """Join the pieces of a traceback. Also returns whether all of it was searched for secrets, and has none."""
    # Each piece is cut by itself, so that a long error does not displace the later ones of its chain.
    short = [
        f"{_redacted(rules, each)}\n" if len(each) > _LONGEST_TEXT + _MARGIN else each for each in pieces
    ]
    trace = _indented(short)
    hidden = _redacted(rules, trace, _LONGEST_TRACEBACK)
    return hidden, hidden is trace and short == pieces


def _indented(trace: list[str]) -> str:
    """Join the pieces of a traceback, with the notes of each error and the further lines of its message indented."""
    pieces, after_message = [], False
    for piece in trace:
        if piece.startswith("\n") and piece.strip():  # Python's sentence between two errors of a chain.
            pieces.append(piece)
            after_message = False
        elif after_message or not piece.startswith((" ", "Traceback (")):
            pieces.append("    " * after_message + piece.removesuffix("\n").replace("\n", "\n    ") + "\n")
            after_message = True
        else:
            # A `SyntaxError` has the application's text among the frames.
            pieces.append(re.sub(r"\n(?=[^ ])", "\n    ", piece))
    return "".join(pieces).rstrip()


def _present_rules() -> Redaction:
    return _rules(os.environ.get(HIDE_VARIABLE, ""), os.environ.get(SHOW_VARIABLE, ""))


@lru_cache(maxsize=1)
def _rules(hide: str, show: str) -> Redaction:
    """Return the rules in the environment; the built-in ones if a pattern is invalid, since logging must not fail."""
    try:
        return Redaction.from_environment({HIDE_VARIABLE: hide, SHOW_VARIABLE: show})
    except InvalidValue:
        return Redaction()
