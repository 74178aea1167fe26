"""Arranges state namespaces as a tree.

Names are split at `.`, `:` and `/`. A prefix that several namespaces share becomes a group.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from dura.base.reserved import RESERVED
from dura.records import NamespaceRow


@dataclass(frozen=True, slots=True)
class Branch:
    """One line of the namespace tree: a namespace, or a prefix that several namespaces share."""

    path: str
    label: str
    """The text to display: the path without the parent's prefix."""
    depth: int
    row: NamespaceRow | None
    """The namespace's record; None if this line is only a shared prefix."""
    keys: int
    """The number of keys in the namespace, or for a shared prefix, in all namespaces below it."""
    capped: bool
    updated_at: datetime | None
    """When one of these keys was last written; None if that is not known for all of them."""
    folded: bool = False
    """Whether the namespaces below are hidden."""


@dataclass(slots=True)
class _Node:
    path: str
    row: NamespaceRow | None = None
    below: dict[str, _Node] = field(default_factory=dict)

    def rows(self) -> list[NamespaceRow]:
        """Return the namespaces of this node and all its descendants."""
        own = [self.row] if self.row else []
        return own + [row for node in self.below.values() for row in node.rows()]


def branches(namespaces: Sequence[NamespaceRow], folded: Collection[str]) -> list[Branch]:
    """Return the lines of the namespace tree in display order, omitting everything below the `folded` paths."""
    root = _Node("")
    for row in sorted(namespaces, key=lambda row: (row.namespace.startswith(RESERVED), row.namespace)):
        node = root
        for part in re.split(r"(?<=[.:/])(?=.)", row.namespace, flags=re.DOTALL):
            node = node.below.setdefault(part, _Node(node.path + part))
        node.row = row
    return _lines(root, "", 0, folded)


def _lines(node: _Node, above: str, depth: int, folded: Collection[str]) -> list[Branch]:
    found: list[Branch] = []
    for child in node.below.values():
        while child.row is None and len(child.below) == 1:
            (child,) = child.below.values()
        rows = child.rows()
        counted = [child.row] if child.row else rows
        times = [row.updated_at for row in counted if row.updated_at]
        hidden = bool(child.below) and child.path in folded
        found.append(
            Branch(
                path=child.path,
                label=child.path.removeprefix(above),
                depth=depth,
                row=child.row,
                keys=sum(row.keys for row in counted),
                capped=any(row.capped for row in rows),
                updated_at=max(times) if len(times) == len(counted) else None,
                folded=hidden,
            )
        )
        if not hidden:
            found += _lines(child, child.path, depth + 1, folded)
    return found
