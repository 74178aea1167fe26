"""Paths with drive letters, and paths in `file:` URIs."""

from __future__ import annotations

import os
import re
import sys


def is_on_a_drive(text: str) -> bool:
    """Whether this is an absolute path of Windows, with a drive letter or a network share."""
    return bool(os.path.splitdrive(text)[0]) and os.path.isabs(text)


def file_uri(path: str) -> str:
    """Return the `file:` URI with which SQLite opens a path.

    SQLite rejects a host in the URI, so a Windows share becomes `file:////server/share`.
    """
    if sys.platform == "win32":
        path = os.path.abspath(path).replace("\\", "/")
        path = path if path.startswith("/") else f"/{path}"
    # This does the same as `urllib.parse.quote`, whose import takes longer than opening a store.
    quoted = re.sub(rb"[^\w./~-]", lambda found: b"%%%02X" % found[0][0], os.fsencode(path)).decode()
    return f"file:{'//' if path.startswith('/') else ''}{quoted}"


def path_in_uri(text: str) -> str:
    """Return the file that the path of a URI names. On Windows, `/C:/shop.db` is `C:/shop.db`."""
    from urllib.parse import unquote  # Imported lazily: it is slow to load, and rarely needed.

    path = unquote(text, errors="surrogateescape")
    return path[1:] if path.startswith("/") and is_on_a_drive(path[1:]) else path


def with_home(path: str) -> str:
    """Expand a leading `~` or `~user` in a path.

    On Windows, `~user` is expanded only if that folder exists, since Python would invent one even for a file
    named `~a.db`.
    """
    first = path.replace(os.sep, "/").partition("/")[0]
    if sys.platform == "win32" and first != "~" and not os.path.isdir(os.path.expanduser(first)):
        return path
    return os.path.expanduser(path)
