"""JSON values from the command line, a file or standard input. Reading is bounded in size and time."""

import io
import os
import sys
from collections.abc import Callable
from typing import Any, Final

from dura.base.system.files.user_files import decode_text, open_input, read_some
from dura.base.system.processes.processes import is_windows_shell
from dura.base.text.shell_quoting import quoted
from dura.cli.command import CommandFailed, Exit
from dura.values.json_text import InvalidJson
lazy from dura.actions.parameters import read_parameters
lazy from dura.redaction import MARK, holds_mark

LARGEST: Final = 64 * 2**20
"""Maximum size of one value, in bytes."""

PATIENCE: Final = 300.0
"""Seconds to wait for more data from a pipe. A terminal has no timeout, since the user can end the wait."""

_PIECE: Final = 2**20


def read_value(
    what: str, text: str | None, file: str | None, *, may_hide: bool = False, form: str | None = None
) -> Any:
    """Parse the JSON value of the option `--WHAT` or `--WHAT-file`. Return None if neither was given.

    Args:
        what: The option's name without dashes, such as `payload`.
        text: The value of `--WHAT`.
        file: The value of `--WHAT-file`; `-` is standard input.
        may_hide: Whether the value may contain `[hidden]`, the placeholder for a secret.
        form: The schema of the expected value, such as a registered task's parameters, if known.

    Raises:
        CommandFailed: The value is not JSON, it contains `[hidden]` without `may_hide`, or the file cannot be
            read or is too large.
    """
    where = f"--{what}"
    hint = _quoting_advice(what, text or "") if file is None else ""
    if file is not None:
        where = "standard input" if file == "-" else file
        text = read_text(file, what)
    if text is None:
        return None
    try:
        value = read_parameters(form, text)
    except InvalidJson as error:
        why = f"is not JSON: {error}{hint}" if error.malformed else f"cannot be stored: {error}"
        raise CommandFailed(f"the {what} in {where} {why}", Exit.USAGE) from error
    if not may_hide and holds_mark(value):
        raise CommandFailed(
            f"the {what} in {where} contains {MARK}, the placeholder for a secret value: nothing was done.\n"
            "Show the real value with --reveal, and pass that value instead.",
            Exit.USAGE,
        )
    return value


def read_text(
    file: str,
    what: str,
    if_large: str = "Keep the data elsewhere, and pass only its path or URL",
    decode: Callable[[bytes], str] = decode_text,
) -> str:
    """Return a file's whole text; `-` is standard input. `if_large` is the advice for a file that is too large.

    Raises:
        CommandFailed: The file cannot be read, is too large or has an unknown encoding, or a pipe timed out.
    """
    try:
        if len(content := _standard_input() if file == "-" else _file(file)) <= LARGEST:
            return decode(content)
        why = f"it is larger than {LARGEST // 2**20} MiB. {if_large}"
    except TimeoutError:
        why = f"no data arrived through the pipe for {PATIENCE:g} s"
    except OSError as error:
        why = error.strerror or str(error)
    except UnicodeEncodeError:
        why = "it is not UTF-8 text"
    except ValueError as error:
        why = str(error)
    where = "standard input" if file == "-" else file
    raise CommandFailed(f"cannot read the {what} from {where}: {why}", Exit.USAGE)


def _quoting_advice(what: str, given: str) -> str:
    text, example = "A JSON string needs its own quotes inside the shell's quotes", '"yes"'
    if given.lstrip().startswith("{"):
        text, example = "Write an object like this", '{"name": "Ada"}'
    advice = f"\n{text}: --{what} {quoted(example)}."
    if is_windows_shell():
        advice += (
            "\n"
            "cmd.exe does not support single quotes, and Windows PowerShell 5.1 drops inner quotes. To "
            f"avoid quoting, use --{what}-file FILE."
        )
    return advice


def _file(path: str) -> bytes:
    descriptor = open_input(path)
    try:
        return _all(descriptor)
    finally:
        os.close(descriptor)


def _standard_input() -> bytes:
    if sys.stdin is None:
        raise ValueError("it is closed")
    try:
        return _all(sys.stdin.fileno())
    except io.UnsupportedOperation:
        return sys.stdin.read(LARGEST + 1).encode()


def _all(descriptor: int) -> bytes:
    found = bytearray()
    while len(found) <= LARGEST and (piece := read_some(descriptor, _PIECE, PATIENCE)):
        found += piece
    return bytes(found)
