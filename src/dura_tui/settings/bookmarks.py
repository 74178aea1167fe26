"""Bookmarks: a view with its filter and order, which a command opens or the user saves by name.

Saved bookmarks are JSON in `$XDG_CONFIG_HOME/dura-tui/filters.json`. The file is read again each time, and
replaced as a whole, so that readers see either the old or the new file. A damaged file is never overwritten.
"""

import json
import os
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

from dura.base.system.files.user_files import decode_text, read_at_most, replace_file
from dura.base.text.shell_quoting import command, quoted_path
from dura.filters import parse, to_line
from dura.filters.formatter import texts
from dura.records import Condition
from dura.values.json_text import read_json
from dura_tui.settings import config
from dura_tui.settings.view_registry import VIEW_FILTERS, VIEWS


@dataclass(frozen=True, slots=True)
class Bookmark:
    """A view with its filter and order."""

    view: str = "overview"
    filter: str = ""
    """The text of the view's filter; empty to show all rows."""
    sort: str = ""
    """The column to sort by, with a leading `-` for the reverse order; empty for the view's default order."""
    name: str = ""
    """The name under which the user saved the bookmark; empty if it is not saved."""


class InvalidBookmark(ValueError):  # noqa: N818
    """Raised for a view, filter or sort order that does not exist. The message lists the valid choices."""


def check_bookmark(bookmark: Bookmark, sorts: Callable[[str], Collection[str]]) -> None:
    """Check that a bookmark can be shown. `sorts` returns the columns by which a view can be sorted.

    Raises:
        InvalidBookmark: There is no such view or order, or the view has no filter.
        InvalidFilter: The filter is not valid there.
    """
    if bookmark.view not in VIEWS:
        raise InvalidBookmark(f"there is no view {bookmark.view!r}: use one of {', '.join(VIEWS)}")
    bookmark = on_screen(bookmark)
    columns, filtered = sorts(bookmark.view), VIEW_FILTERS.get(bookmark.view)
    if filtered is not None:
        parse(bookmark.filter, filtered.fields)
    elif bookmark.filter or bookmark.sort:
        raise InvalidBookmark(
            f"the {bookmark.view} view cannot be filtered or sorted: use one of {', '.join(VIEW_FILTERS)}"
        )
    if bookmark.sort and not columns:
        raise InvalidBookmark(
            f"the {bookmark.view} view has a fixed order: leave out the sort by {bookmark.sort!r}"
        )
    if bookmark.sort and bookmark.sort.removeprefix("-") not in columns:
        raise InvalidBookmark(
            f"the {bookmark.view} view cannot be sorted by {bookmark.sort!r}: use one of "
            f"{', '.join(columns)}; put a - before the column to reverse the order"
        )


def on_screen(bookmark: Bookmark) -> Bookmark:
    """Return the bookmark of the view that shows a bookmark's contents, such as Leases for `workers`.

    Raises:
        InvalidFilter: The filter of `workers` is not valid.
    """
    if bookmark.view == "workers":
        # The filter's text is a part of a worker's id. The sort order is dropped, since Leases has other columns.
        where = [
            Condition(field="worker", values=(f"*{text}*",)) for text in texts(parse(bookmark.filter, ()))
        ]
        return Bookmark("leases", to_line(where, ("worker",)))
    return replace(bookmark, view=VIEWS[bookmark.view].place)


def bookmark_command(path: str, bookmark: Bookmark, *, read_only: bool = False) -> str:
    """The `dura-tui` command that opens a bookmark."""
    words = ["--view", bookmark.view]
    if bookmark.filter:
        # Use `--filter=`, since a filter may begin with a minus. A bare `--` is not accepted as a value, so
        # append a space, which does not change the filter.
        words.append(f"--filter={'-- ' if bookmark.filter == '--' else bookmark.filter}")
    if bookmark.sort:
        words.append(f"--sort={bookmark.sort}")
    if read_only:
        words.append("--read-only")
    return f"dura-tui {quoted_path(path)} {command(*words)}"


_VERSION: Final = 1
_MAX_FILE_BYTES: Final = 1_000_000
"""Maximum size of the file of saved filters, in bytes."""


MAX_NAME_CHARS: Final = 60
MAX_FILTERS: Final = 500
"""Maximum number of saved filters."""


class SavedFiltersError(Exception):
    """The file cannot be read or written; the text says which file, why, and what to do."""


def default_path() -> Path:
    """Return the path of the file of saved filters, which is in the folder of the default settings file."""
    return config.default_path().with_name("filters.json")


def load(path: Path) -> tuple[Bookmark, ...]:
    """The filters, sorted by name; none if there is no file yet.

    Raises:
        SavedFiltersError: The file cannot be read, or is damaged.
    """
    try:
        content = read_at_most(path, _MAX_FILE_BYTES + 1)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise SavedFiltersError(f"{path} cannot be read: {error.strerror or error}") from error
    if len(content) > _MAX_FILE_BYTES:
        raise _damaged(path, f"it is larger than {_MAX_FILE_BYTES:,} bytes")
    try:
        document = read_json(decode_text(content))
    except ValueError as error:
        raise _damaged(path, str(error)) from error
    return tuple(sorted(_filters(path, document), key=lambda kept: kept.name.lower()))


def save(path: Path, added: Bookmark) -> None:
    """Save a filter; it replaces one of the same name.

    Raises:
        SavedFiltersError: The file is damaged, full, or cannot be written. It is unchanged.
    """
    others = [kept for kept in load(path) if kept.name != added.name]
    if len(others) >= MAX_FILTERS:
        raise SavedFiltersError(f"{path} holds {MAX_FILTERS} filters already: delete one first")
    _write(path, [*others, added])


def delete(path: Path, name: str) -> None:
    """Delete a filter; nothing happens if it is not there.

    Raises:
        SavedFiltersError: The file is damaged or cannot be written. It is unchanged.
    """
    _write(path, [kept for kept in load(path) if kept.name != name])


def _filters(path: Path, document: Any) -> list[Bookmark]:
    if not isinstance(document, dict) or not isinstance(document.get("filters"), list):
        raise _damaged(path, "it is not a list of filters")
    version = document.get("version")
    # Check the type too, because `true` and `1.0` compare equal to 1.
    if type(version) is not int or version != _VERSION:
        raise SavedFiltersError(
            f"{path} has version {version!r}, which this dura-tui cannot read: upgrade dura-tui"
        )
    found: dict[str, Bookmark] = {}
    for number, entry in enumerate(document["filters"], 1):
        fields = {"name", "view", "filter", "sort"}
        if (
            not isinstance(entry, dict)
            or set(entry) != fields
            or not all(isinstance(entry[field], str) for field in fields)
            or not entry["name"]
        ):
            raise _damaged(
                path, f"filter {number} must have exactly these string fields: name, view, filter and sort"
            )
        if entry["name"] in found:
            raise _damaged(path, f"filter {number} has the same name as an earlier filter: {entry['name']!r}")
        found[entry["name"]] = Bookmark(**entry)
    return list(found.values())


def _damaged(path: Path, why: str) -> SavedFiltersError:
    return SavedFiltersError(f"{path} is damaged: {why}. Repair it, or move it away to start a new one")


def _write(path: Path, filters: list[Bookmark]) -> None:
    document = {"version": _VERSION, "filters": [asdict(kept) for kept in filters]}
    content = json.dumps(document, indent=2) + "\n"
    try:
        # Resolve symbolic links first, so that the link's target is replaced and not the link itself.
        replace_file(Path(os.path.realpath(path)), content.encode())
    except OSError as error:
        raise SavedFiltersError(f"{path} cannot be written: {error.strerror or error}") from error
