"""The messages that were sent to a task, and the stream items that the task has published."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from dura.records.calls import SentMessage as SentMessage  # Old pickles name this module.


class MessageState(StrEnum):
    """What has become of a message. The values are part of the JSON, and never change."""

    UNREAD = "unread"
    READ = "read"
    SET_ASIDE = "set_aside"
    """The message did not fit the type that the step expects."""
    NEVER_READ = "never_read"
    """The task ended without reading the message. A requeue makes it unread again."""


@dataclass(frozen=True, kw_only=True, slots=True)
class MessageRow:
    """A message that was sent to a task."""

    number: int
    """The message's position among the task's messages, from 1."""
    topic: str
    key: str | None
    state: MessageState
    """The message's `MessageState`.

    It is `unread`, `read`, `set_aside` if the message did not match the type that the step expects, or
    `never_read` if the task ended without reading it.
    """
    value: str
    """The first 20,000 characters of the message, as JSON text."""
    sent_at: datetime | None
    sent_by: str | None
    """The name of the person who sent it, `task ID` if a task did, or None if another program did."""
    read_at: datetime | None
    """When a step took it."""
    step_name: str | None
    """The step that received it. The name is kept until the task restarts."""
    refusal: str | None
    """Why it was set aside, or None."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Passage:
    """A part of a stream.

    It is either the strings that one step has published in a row, or one item that is not a string.
    """

    stream: str
    step_name: str | None
    """The step that published the items, or None if they were published between steps."""
    first: int
    """The number of the passage's first item."""
    last: int
    """The number of the passage's last item."""
    published_at: datetime | None
    """When the first item was published."""
    text: str | None = None
    """The strings, joined together. It is None for any other item."""
    value: str | None = None
    """The item as JSON text, or None if the passage has `text`."""
    cut: bool = False
    """True if the beginning of the passage may not have been read."""
    finished: bool = True
    """False while the step may still add to the passage."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Conversation:
    """The latest messages to a task, and the latest items that the task has published. Withdrawn items are left out.

    It has the latest 100 messages. Of the published items, it has the latest 4,000, or about 120,000 characters.
    """

    messages: tuple[MessageRow, ...] = ()
    """The messages, oldest first."""
    unread: int = 0
    """How many of all the task's messages no step has received."""
    passages: tuple[Passage, ...] = ()
    """The published items, oldest first."""
    items_from: int = 0
    """The number of the item at which reading began, or 0 if all items were read."""


def shared_length(one: str, other: str) -> int:
    """How many characters two texts have in common at their beginning."""
    shorter = min(len(one), len(other))
    if one[:shorter] == other[:shorter]:
        return shorter
    return next(place for place in range(shorter) if one[place] != other[place])
