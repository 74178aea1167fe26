"""The `dura` commands that do what an action does: complete, quoted, and naming what was seen.

They name runs and claims, not tasks, so that they act on what the screen showed, or do nothing.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby
from typing import Final

from dura_tui import format as fmt
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.requests import ActionRequest, Target

_MOST_IDS: Final = 200
"""Runs in one command: some shells do not take a longer line."""


def commands(requests: Sequence[ActionRequest], path: str, actor: str | None = None) -> str | None:
    """The commands that do all of the requests, one per line: one for many runs if everything else is the same.

    Args:
        requests: The actions, and what was chosen for them.
        path: The store's absolute path.
        actor: Who acts, if it is not who the command itself would name.

    Returns:
        The lines; None if a name cannot be written on a command line: it has a NUL, or is not UTF-8.
    """
    groups: list[list[ActionRequest]] = []
    for _, group in groupby(requests, key=lambda request: replace(request, target=Target())):
        alike = list(group)
        most = 1 if ACTIONS[alike[0].action].many_options is None else _MOST_IDS
        groups += [alike[start : start + most] for start in range(0, len(alike), most)]
    try:
        return "\n".join(_line(group, path, actor) for group in groups)
    except ValueError:
        return None


def _line(requests: Sequence[ActionRequest], path: str, actor: str | None) -> str:
    request = requests[0]
    action = ACTIONS[request.action]
    positional = [path, *(word for each in requests for word in action.arguments(each)[0])]
    options = action.arguments(request)[1]
    if len(requests) > 1:
        options += action.many_options or ()
    if request.reason:
        options.append(f"--reason={request.reason}")
    if actor is not None:
        options.append(f"--actor={actor}")
    if any(word.startswith("-") for word in positional):
        words = [*options, "--", *positional]
    else:
        words = [*positional, *options]
    return " ".join(["dura", action.command_for(request.target), *map(quoted, words)])


def quoted(word: str) -> str:
    """A word as a shell takes it, without characters that a terminal could obey.

    Raises:
        ValueError: It has a NUL, or is not UTF-8.
    """
    data = word.encode()
    if b"\0" in data:
        raise ValueError("a command line cannot hold a NUL")
    if fmt.printable(word) == word:
        option, equals, value = word.partition("=")
        if equals and option.startswith("--"):
            return f"{option}={shlex.quote(value)}"
        return shlex.quote(word)
    # bash, zsh and ksh read these escapes; POSIX has them since 2024.
    return "$'" + "".join(_escaped(character) for character in word) + "'"


def _escaped(character: str) -> str:
    if character in "\\'":
        return "\\" + character
    if fmt.printable(character) == character:
        return character
    return "".join(f"\\{byte:03o}" for byte in character.encode())
