"""Bookmarks: a view with its filter and order, and the command that opens it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from dura.base.shell import command, quoted_path
from dura.filters import parse
from dura_tui.settings.view_specs import VIEW_FILTERS, VIEWS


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


def check_bookmark(bookmark: Bookmark, sorts: Mapping[str, Collection[str]]) -> None:
    """Check that a bookmark can be shown. `sorts` names the columns by which each view can be sorted.

    Raises:
        InvalidBookmark: There is no such view or order, or the view has no filter.
        InvalidFilter: The filter is not valid there.
    """
    if bookmark.view not in VIEWS:
        raise InvalidBookmark(f"there is no view {bookmark.view!r}: use one of {', '.join(VIEWS)}")
    columns, filtered = sorts[bookmark.view], VIEW_FILTERS.get(bookmark.view)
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
