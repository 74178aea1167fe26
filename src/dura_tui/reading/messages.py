"""Messages from the threads that read and act to the app."""

from __future__ import annotations

from collections.abc import Callable, Sequence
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


class _Latest(FromStore):
    """A message that replaces a waiting one of its class about the same store."""

    def can_replace(self, message: Message) -> bool:
        return (
            isinstance(message, FromStore) and type(message) is type(self) and message.sender is self.sender
        )


class SnapshotArrived(_Latest):
    """The store was read."""

    def __init__(self, snapshot: Snapshot, want: Want) -> None:
        super().__init__()
        self.snapshot = snapshot
        self.want = want
        """What was asked for: a view ignores what was read for another one."""


class NothingChanged(_Latest):
    """Nothing was committed since the last snapshot."""

    def __init__(self, at: datetime) -> None:
        super().__init__()
        self.at = at


class ReadFailed(_Latest):
    """The store could not be read; the feed goes on trying."""

    def __init__(self, reason: str) -> None:
        super().__init__()
        self.reason = reason


class StoreJudged(_Latest):
    """A store was checked for problems."""

    def __init__(
        self, snapshot: Snapshot | None, problems: Sequence[Problem], unreadable: str | None = None
    ) -> None:
        super().__init__()
        self.snapshot = snapshot
        """The snapshot that was checked; None if the store cannot be read."""
        self.problems = problems
        self.unreadable = unreadable
        """Why the store cannot be read."""


class ActionDone(FromStore):
    """An action was done or refused."""

    def __init__(self, outcome: Outcome, on_done: Callable[[Outcome], object] | None = None) -> None:
        super().__init__()
        self.outcome = outcome
        self.on_done = on_done
        """The method of the dialog that waits for the outcome."""


class BulkProgress(_Latest):
    """Progress of an action on many targets."""

    def __init__(self, tally: Tally, on_progress: Callable[[Tally], object]) -> None:
        super().__init__()
        self.tally = tally
        self.on_progress = on_progress
        """The method of the dialog that shows it."""


class CopyAsked(Message):
    """The operator copies a text; `what` names it in the status line."""

    def __init__(self, text: str, what: str) -> None:
        super().__init__()
        self.text = text
        self.what = what
