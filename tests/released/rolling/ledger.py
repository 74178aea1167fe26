"""The effects of all processes, in a file outside the store."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import NamedTuple


class Entry(NamedTuple):
    effect: str
    stage: str


def write(folder: Path, key: str, entry: Entry) -> None:
    with (folder / "ledger").open("ab", buffering=0) as file:
        file.write(f"{key} {entry.effect} {entry.stage}\n".encode())


def read(folder: Path) -> defaultdict[str, list[Entry]]:
    """The entries of each key, in their order. A line that is still being written is left out."""
    entries = defaultdict(list)
    for line in (folder / "ledger").read_text("utf-8").split("\n")[:-1]:
        key, effect, stage = line.split()
        entries[key].append(Entry(effect, stage))
    return entries
