"""Argument parsing for `dura` and `dura-tui`, with better error messages than argparse has."""

import argparse
import os
import re
import sys
import textwrap
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

from dura.base.store_address import read_address, without_password
from dura.base.text.shell_quoting import quoted

_NO_VALUE: Final = re.compile(r"argument (\S+): expected one argument")


class Parser(argparse.ArgumentParser):
    """A parser that raises `OSError` if its help or version cannot be printed; argparse would ignore that."""

    words: Sequence[str] = ()
    """The command line that is being parsed, for error messages."""

    def _print_message(self, message: str, file: Any = None) -> None:
        if file is sys.stdout:
            print(message, end="", file=file, flush=True)
        else:
            super()._print_message(message, file)


def wrapped(text: str) -> str:
    """Break the lines of a help text for a terminal of 80 columns. Lines that begin with `- ` are items of a list."""
    return "\n".join(
        textwrap.fill(
            line, 79, subsequent_indent="  " if line.startswith("- ") else "", break_on_hyphens=False
        )
        for line in text.splitlines()
    )


def converter[T](parse: Callable[[str], T]) -> Callable[[str], T]:
    """Make argparse show the message of a parser's `ValueError`, which it would replace with its own."""

    def convert(value: str) -> T:
        try:
            return parse(value)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    return convert


def abandon_result() -> None:
    """Redirect standard output to the null device, so that the interpreter's last flush cannot fail."""
    with suppress(OSError, ValueError, AttributeError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, sys.stdout.fileno())
        os.close(nowhere)


def address(value: str) -> str:
    """Parse an argument that is a store's path or URL. Use this function as the `type` in argparse."""
    try:
        return read_address(value, lambda warning: print(f"warning: {warning}", file=sys.stderr))  # noqa: T201
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"it {error}") from error


def advised(message: str, words: Sequence[str]) -> str:
    """Return argparse's error message, with advice added if it mistook a value such as `-x` for an option."""
    if re.match(r"unrecognized arguments: -[^-]", message):
        return (
            f"{message}; if that is a name or a value and not an option, write the options first, "
            "then `--`, and then the other arguments in the same order"
        )
    found = _NO_VALUE.fullmatch(message)
    option = found[1] if found else ""
    for word, value in pairwise(words):
        if word == option and value.startswith("-"):
            return f"{message}; if {value!r} is its value, write {option}={quoted(value)}"
    return message


def without_passwords(message: str, words: Sequence[str]) -> str:
    """Return an error message without the passwords of any store URLs that it quotes from the command line."""
    for word in words:
        given = word.partition("=")[2] if re.match(r"--?[\w-]+=", word) else word
        if (shown := without_password(given)) != given:
            message = re.sub(_however_quoted(given.strip()), shown.replace("\\", r"\\"), message)
    return message


def _however_quoted(text: str) -> str:
    """Return a pattern that finds a text, whichever of its signs are escaped or quoted, and however often."""
    escape = r"\\(?:x\w\w|u\w{4}|U\w{8}|[0-7]{3}|[a-z])|\$\(\[char\]\w+\)"
    return re.sub(r"[^a-zA-Z0-9]+", lambda signs: rf"""(?:{escape}|[{re.escape(signs[0])}\\'"`])+""", text)
