"""Argument parsing for `dura` and `dura-tui`, with better error messages than argparse has."""

from __future__ import annotations

import argparse
import re
import shlex
import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from dura.address import without_password

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

_NO_VALUE: Final = re.compile(r"argument (\S+): expected one argument")


class Parser(argparse.ArgumentParser):
    """A parser that raises `OSError` if its help or version cannot be printed; argparse would ignore that."""

    def _print_message(self, message: str, file: SupportsWrite[str] | None = None) -> None:
        if file is sys.stdout:
            print(message, end="", file=file, flush=True)
        else:
            super()._print_message(message, file)


def without_value(words: Sequence[str]) -> str | None:
    """Return an option with the value `--`, such as `--name=--`. argparse would take it for the end of the options."""
    return next((word for word in words if word.startswith("--") and word.endswith("=--")), None)


def advised(message: str, words: Sequence[str]) -> str:
    """Return argparse's message; if it took the value of an option for another option, with advice how to write it."""
    found = _NO_VALUE.fullmatch(message)
    option = found[1] if found else ""
    for word, value in pairwise(words):
        if word == option and value.startswith("-"):
            return f"{message}; if {value!r} is its value, write {option}={shlex.quote(value)}"
    return message


def without_passwords(message: str, words: Sequence[str]) -> str:
    """Return a message that may quote words of the command line, without the passwords of those that are addresses."""
    for word in words:
        address = word.partition("=")[2] if re.match(r"--?[\w-]+=", word) else word
        if (shown := without_password(address)) != address:
            for quoted in (repr(address)[1:-1], shlex.quote(address), address):
                message = message.replace(quoted, shown)
    return message
