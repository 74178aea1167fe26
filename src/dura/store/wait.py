"""Defines `Wait`, the request with which a step waits for an event, a message, a task or a time."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dura.base.reserved import (
    WaitKind,
    wait_target,
)
from dura.store import mailbox


@dataclass(frozen=True, kw_only=True, slots=True)
class Wait:
    """A step's request to wait for an event or a timeout, with the claim of the calling run."""

    run_id: str
    token: int | None
    task_id: str
    step: str
    event: str
    timeout_seconds: float | None
    lease_seconds: float | None
    """The length of the claim's lease, if it is known."""
    until: str | None = None
    """The fixed time at which the wait ends, if it has one. `timeout_seconds` is then the time that was left."""
    question: str | None = None
    """The question (JSON), if the step waits for a person's answer.

    `event` is then a fresh name, which is used only if the question has not been asked before.
    """
    payload_form: str | None = None
    """The JSON Schema of the expected payload, if the step waits for an event and declares a type.

    For a question, it is the form with the constraints in `Annotated`, if there are any. They stay out of
    `question`, because a changed question is asked again and loses its answer.
    """
    checks_payload: bool = False
    """Whether the step's type has checks for an event's payload or an answer that no run has accepted yet."""
    together: str = ""
    """A label shared by waits that must all end before the run continues, or empty for an independent wait."""
    is_gathered: bool = False
    """Whether this wait for a task is part of a `gather`.

    The task's end then wakes the run only if the task did not complete, or is the last of the gathered tasks.
    """
    polled_at: str = ""
    """When a polling step (`POLL_EVENT`) last polled. `timeout_seconds` is then the interval until the next poll."""
    gives_up_seconds: float | None = None
    """Seconds after which a polling step gives up, or None to poll forever."""
    is_timer: bool = False
    """Whether the wait represents an asyncio timer.

    A timer with a timeout of zero or less has fired, whatever the store's clock says.
    """
    message_type: Any = None
    """The type of message that the step expects, if it is a receive."""
    offered: tuple[int, ...] = ()
    """The numbers of previously rejected messages that this step may take, if it is a receive."""
    refuser: mailbox.Refuser | None = None
    """What to record about this step if it is a receive that rejects its message."""

    @property
    def kind(self) -> WaitKind:
        """What the step waits for."""
        return wait_target(self.event).kind
