"""Copies a store with SQLite's backup API."""

from pathlib import Path

from support.stores.stores import plain


def copy(source: Path, target: Path) -> None:
    """What `.backup` and `.restore` do."""
    with plain(source) as one, plain(target) as other:
        other.execute("PRAGMA synchronous = OFF")  # quicker, and no power cut is tried
        one.backup(other)
