"""Every write of the monitor goes through this module. It knows who acts and whether actions are allowed, and returns the outcome.

`Operator.why_read_only` covers `--read-only`, a store that this user may not write, and a file of dura 1.3.0. Keys, palette and
mouse ask `why_not` first, and `carry_out` asks once more.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from dura.actor import present_actor, write_objection
from dura.address import without_password
from dura.checks import absolute
from dura.clock import Clock
from dura.errors import ActionRefused, AlreadyAnswered, EngineError, InvalidRunState, TaskNotFound
from dura.records import BulkAction, Snapshot
from dura.redaction import MARK, holds_mark
from dura.shell import quoted
from dura_tui import format as fmt
from dura_tui.actions import shell_commands as commands
from dura_tui.actions.action import Action
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.requests import ActionRequest, Outcome, Selection, Target

if TYPE_CHECKING:
    from dura.engine import DurableEngine

BUSY_TIMEOUT_MS: Final = 5_000
"""How long an action waits for the write lock: less than a worker would, since a person is waiting."""


class Operator:
    """Carries out actions on one store, for one person."""

    def __init__(
        self, path: str, *, read_only: bool = False, actor: str | None = None, clock: Clock | None = None
    ) -> None:
        """`actor` is who acts, for the audit entries; by default user, host and SSH client."""
        self.path = without_password(path)
        self._address = path
        self.read_only = read_only
        self.actor = actor or present_actor()
        self.snapshot: Snapshot | None = None
        """The last one that was read."""
        self._clock = clock
        self._forbidden: str | None = None
        self.check_permission()

    def check_permission(self) -> None:
        """Check again whether this user may write the file: permissions change while the monitor is open."""
        self._forbidden = write_objection(self.path)

    @property
    def why_read_only(self) -> str | None:
        """Why no action can be done here; None if actions can."""
        if self.read_only:
            return "read-only (start without --read-only to act)"
        if self.snapshot is not None:
            file = self.snapshot.file
            if file.origin != "dura":
                return (
                    f"a store of dura {file.origin} can only be looked at: stop its programs, then run: "
                    f"dura upgrade {quoted(absolute(self.path))}"
                )
            if self.snapshot.moved:
                return f"this store {self.snapshot.moved}"
            if file.server is not None and not file.server.may_write:
                return "this database user may only read (connect as another one to act)"
        return self._forbidden

    def why_not(self, action: Action, subject: Target | Selection | None = None) -> str | None:
        """Why the action cannot be done to one target, or to many, from what the screen shows; None if it can be tried.

        Without a subject, only whether it is allowed at all.
        """
        if (reason := self.why_read_only) is not None:
            return fmt.printable(f"{action.label} is refused: {reason}")
        if isinstance(subject, Selection):
            return action.why_not_many(subject.state)
        return None if subject is None else action.why_not(subject)

    def command(self, requests: Sequence[ActionRequest]) -> str | None:
        """The `dura` commands that do the same, one per line; None if no command line can hold the names."""
        actor = None if self.actor == present_actor() else self.actor
        return commands.commands(requests, absolute(self.path), actor)

    def carry_out(self, request: ActionRequest) -> Outcome:
        """Open an engine, do the action, and return the outcome. Never raises: an error is an outcome too."""
        action = ACTIONS[request.action]
        self.check_permission()
        if reason := self.why_not(action, request.target):
            return Outcome(action.name, done=False, text=reason, refused=True)
        try:
            with self.engine() as engine:
                return self.attempt(engine, request)
        except (EngineError, OSError) as error:
            return _failed(action, error, request.target)

    def engine(self) -> closing[DurableEngine]:
        """The store, opened for writing; closed at the end of a `with` block.

        Raises:
            EngineError: It cannot be opened, or another version of dura wrote it.
        """
        # Loaded for the first action, since the first screen and a monitor without actions do not need it.
        from dura.engine import DurableEngine

        return closing(
            DurableEngine(
                self._address, clock=self._clock, busy_timeout_ms=BUSY_TIMEOUT_MS, create=False, upgrade=False
            )
        )

    def attempt(
        self, engine: DurableEngine, request: ActionRequest, bulk: BulkAction | None = None
    ) -> Outcome:
        """Do it through this engine, perhaps as a part of `bulk`. Its callers have checked whether it is allowed."""
        action = ACTIONS[request.action]
        if holds_mark([request.payload, request.value]):
            text = f"{action.label} refused: {MARK} stands for a hidden value and cannot be written"
            return Outcome(action.name, done=False, text=text, refused=True)
        if bulk is not None:
            # All of them share the reason of the whole.
            request = replace(request, reason=None)
        try:
            return Outcome(action.name, done=True, text=action.perform(engine, request, bulk or self.actor))
        except (ActionRefused, AlreadyAnswered, InvalidRunState, TaskNotFound) as error:
            moved = not isinstance(error, ActionRefused) or error.present is not None
            text = f"{action.label} refused: {_message(error, request.target)}"
            return Outcome(action.name, done=False, text=text, refused=True, moved=moved)
        except (EngineError, OSError) as error:
            return _failed(action, error, request.target)


def _failed(action: Action, error: Exception, target: Target) -> Outcome:
    return Outcome(action.name, done=False, text=f"{action.label} failed: {_message(error, target)}")


def _message(error: Exception, target: Target) -> str:
    """What went wrong, with short ids as on the screens: full ones leave no room for the reason."""
    message = str(error)
    for identifier in (target.task_id, target.run_id):
        if identifier:
            message = message.replace(identifier, identifier[-8:])
    return fmt.printable(message)
