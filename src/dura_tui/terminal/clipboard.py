"""Copying text to the user's clipboard, through SSH and tmux, or into a file.

The sequence OSC 52 asks the terminal to take a text into its clipboard. It passes through SSH unchanged. tmux
obeys it if `set-clipboard` is `on`, and passes it on in a wrapping of its own if `allow-passthrough` is `on`.
A program cannot ask for these settings, so both forms are sent: tmux drops the one that it does not allow.
"""

import os
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from dura.base.system.files.user_files import replace_file

MAX_TEXT_BYTES: Final = 74_994
_MAX_SEQUENCE_CHARS: Final = 100_000
"""Maximum length of a clipboard escape sequence. Terminals drop longer ones, some of them silently.

A text of `MAX_TEXT_BYTES` is just under this length once it is encoded.
"""


START: Final = "\x1b]52;"
"""The prefix of the OSC 52 escape sequence, with which Textual copies a text to the clipboard."""


def fits(text: str) -> bool:
    """Whether the text is small enough for a terminal's clipboard."""
    return len(text.encode(errors="replace")) <= MAX_TEXT_BYTES


def through_tmux(sequence: str, environment: Mapping[str, str] = os.environ) -> str:
    """Return a clipboard sequence, followed inside tmux by its passthrough form; "" if it is too long."""
    if len(sequence) > _MAX_SEQUENCE_CHARS:
        return ""
    inside = environment.get("TMUX") or environment.get("TERM", "").startswith("tmux")
    return sequence + f"\x1bPtmux;\x1b{sequence}\x1b\\" if inside else sequence


def keep(text: str, environment: Mapping[str, str] = os.environ) -> Path:
    """Write the text to a file that only this user can read, replacing the last copy, and return the path.

    Raises:
        OSError: Neither the cache folder nor the folder of temporary files can be written.
    """
    content = text.encode(errors="replace")
    cache = environment.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    with suppress(OSError):
        path = Path(cache) / "dura-tui" / "copied.txt"
        replace_file(path, content)
        return path
    descriptor, name = tempfile.mkstemp(prefix="dura-tui-copied-", suffix=".txt")
    with open(descriptor, "wb") as file:
        file.write(content)
    return Path(name)
