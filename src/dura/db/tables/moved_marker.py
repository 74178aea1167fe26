"""The mark that `dura copy` puts on its source and its target.

A marked store refuses every write; see `store/maintenance/copy_store.py`.
"""

import json
from typing import Final, Literal, NamedTuple, get_args

from dura.base.text.shell_quoting import quoted_path
from dura.db.connection import Connection
from dura.db.tables import meta_table
from dura.db.transaction import Transaction
from dura.errors import StoreMoved

Stage = Literal["leaving", "moved", "arriving"]

KEY: Final = "copy"
"""The key of the mark in `dura_meta`."""

STORED_MARK: Final = f"SELECT value FROM dura_meta WHERE key = '{KEY}'"  # noqa: S608 - a constant
"""A subquery for statements that read the mark along with something else."""


class Mark(NamedTuple):
    """A stored record that the store is the source or the target of a `dura copy`."""

    copy_id: str
    stage: Stage
    other: str
    """The address of the other store, without its password."""

    @classmethod
    def parse(cls, stored: str) -> Mark:
        """Parse a stored mark. If it is damaged, this raises one of `UNREADABLE`."""
        mark = cls(**json.loads(stored))
        if mark.stage not in get_args(Stage):
            raise ValueError("the stored progress of `dura copy` names an unknown stage")
        return mark

    @property
    def is_of_source(self) -> bool:
        """Whether the store is the source of its copy."""
        return self.stage in ("leaving", "moved")

    @property
    def what(self) -> str:
        """The store's status as a phrase for messages, such as `has moved to ADDRESS`."""
        words = {
            "leaving": "is being moved to",
            "moved": "has moved to",
            "arriving": "is an unfinished copy of",
        }
        return f"{words[self.stage]} {self.other}"

    def refusal(self, path: str) -> StoreMoved:
        """The error for a write to the store that has this mark."""
        this, other = quoted_path(path), quoted_path(self.other)
        advice = {
            "leaving": (
                f"If the copy was interrupted, `dura copy {this} {other}` continues it, and "
                f"`dura copy {this} --abort` aborts it."
            ),
            "moved": "Use that address.",
            "arriving": f"If the copy was interrupted, `dura copy {other} {this}` finishes it.",
        }
        return StoreMoved(
            f"{path} {self.what}. Nothing was written. {advice[self.stage]}",
            path=path,
            for_good=self.stage == "moved",
        )


def mark_of(connection: Connection) -> Mark | None:
    """The store's mark, if it has one."""
    stored = meta_table.get(connection, KEY)
    return None if stored is None else Mark.parse(stored)


def locked_mark(tx: Transaction) -> Mark | None:
    """Lock out all other writers and return the store's copy mark. Later writers see any change to the mark."""
    tx.lock_store()
    return mark_of(tx.connection)


def set_mark(tx: Transaction, mark: Mark | None) -> None:
    """Replace or remove the mark, after `locked_mark`."""
    if mark is None:
        meta_table.delete(tx, KEY)
    else:
        meta_table.put(tx, KEY, json.dumps(mark._asdict()))
