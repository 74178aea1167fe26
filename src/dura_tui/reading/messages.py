"""Messages from the threads that read and act to the app."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

from textual.message import Message

from dura.actions.request import Outcome
from dura.records import Snapshot, Want

if TYPE_CHECKING:
    from dura.presentation.problems.problem import Problem
    from dura_tui.actions.bulk import Tally


class FromStore(Message):
    """A message about one store. `OpenStore.post` sends it."""

    sender: object
    """The open store."""
    sequence = 0
    """Its number among the messages about that store."""


class _Latest(FromStore):
    """A message that replaces a waiting one of its class about the same store."""

    def can_replace(self, message: Message) -> bool:
        return (
            isinstance(message, FromStore) and type(message) is type(self) and message.sender is self.sender
        )


@dataclass(eq=False)
class SnapshotArrived(_Latest):
    """The store was read."""

    snapshot: Snapshot
    want: Want
    """What was asked for: a view ignores what was read for another one."""
    requests: int = 0
    """`Feed.requests` when the read began."""


@dataclass(eq=False)
class NothingChanged(_Latest):
    """Nothing was committed since the last snapshot."""

    at: datetime


@dataclass(eq=False)
class ReadFailed(_Latest):
    """The store could not be read; the feed goes on trying."""

    reason: str


@dataclass(eq=False)
class StoreJudged(_Latest):
    """A store was checked for problems."""

    snapshot: Snapshot | None
    """The snapshot that was checked; None if the store cannot be read."""
    problems: Sequence[Problem]
    unreadable: str | None = None
    """Why the store cannot be read."""


@dataclass(eq=False)
class ActionDone(FromStore):
    """An action was done or refused."""

    outcome: Outcome
    on_done: Callable[[Outcome], object] | None = None
    """The method of the dialog that waits for the outcome."""


@dataclass(eq=False)
class BulkProgress(_Latest):
    """Progress of an action on many targets."""

    tally: Tally
    on_progress: Callable[[Tally], object]
    """The method of the dialog that shows it."""


@dataclass(eq=False)
class CopyAsked(Message):
    """The operator copies a text; `what` names it in the status line."""

    text: str
    what: str
