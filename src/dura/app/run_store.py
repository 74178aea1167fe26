"""What a run of a function reads and writes in the store, on behalf of its claim. Any thread may call it.

It uses two private methods of the engine, which look for a step and store its result separately. Programs do not need them.
"""

from __future__ import annotations

from collections.abc import Sequence

from dura.clock import FOREVER
from dura.codec import encode
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import LeaseLost
from dura.store import checkpoints, children, events, lookup, transitions
from dura.store.checkpoints import Holder
from dura.store.children import Group
from dura.store.outcomes import Stored
from dura.store.restart import restart
from dura.store.spawn import NewTask
from dura.store.transaction import Transaction, claims_version
from dura.store.transitions import require_held


class RunStore:
    """The store, for one run."""

    __slots__ = ("claim", "engine", "holder")

    def __init__(self, engine: DurableEngine, claim: CurrentClaim) -> None:
        task = claim.task
        assert task.claim_token is not None, "a run of a function is claimed by this dura"
        self.engine = engine
        self.claim = claim
        self.holder = Holder(task.run_id, task.claim_token, bool(claim.notes.ending))

    def find_step(self, step: str) -> Stored | None:
        """A step's stored outcome, if it has one.

        Raises:
            LeaseLost: The claim is no longer live.
            TaskCancelledError: The task is cancelled, or will be once its steps are undone.
        """
        notes = self.claim.notes
        if notes.knows_unused(step, claims_version.value) and not self.engine.database.in_transaction():
            return None
        return self.engine._look(self.claim.task.task_id, step, self.holder, notes)  # noqa: SLF001

    def kept_steps(self) -> tuple[dict[str, str | None], list[str]]:
        """All outcomes (JSON) of the task's steps, and the steps that the run's last worker did not call."""
        task = self.claim.task
        return self.engine.database.read(
            lambda connection: checkpoints.kept(connection, task.task_id, task.run_id)
        )

    def note_unreached(self, steps: Sequence[str]) -> None:
        """Note finished steps that the function no longer calls."""
        run_id, token, _ = self.holder
        text = encode(list(steps), "the names of steps") if steps else None
        self.engine.database.write(lambda tx: transitions.note_unreached(tx, run_id, token, text))

    def keep_step(self, step: str, value: str) -> Stored:
        """Store a step's outcome (JSON). Returns what is stored, which another caller may have computed first.

        Raises:
            LeaseLost: The claim is no longer live.
            TaskCancelledError: The task was cancelled; nothing is stored.
        """
        kept = self.engine._keep(self.claim.task.task_id, step, value, self.holder, self.claim.notes)  # noqa: SLF001
        if isinstance(kept, LeaseLost):
            raise kept
        return kept

    def wait_for_any(self, waits: Sequence[events.Wait], *, parks: bool = True) -> list[Stored | None] | None:
        """Return the outcomes of waiting steps, as far as they have them. If none has one, park the run and return None.

        With `parks=False`, it is only noted that they wait.
        """
        notes = self.claim.notes
        until = notes.deadline_at or FOREVER

        def operation(tx: Transaction) -> list[Stored | None] | None:
            events.lock_awaited(tx, waits)
            if not notes.ending:
                lookup.refuse_ending(tx.connection, self.claim.task.task_id)
            return events.wait_for_any(tx, waits, parks=parks, until=until)

        try:
            outcomes = self.engine.database.write(operation)
        finally:
            notes.forget_steps()
        if outcomes is None:
            self.claim.ended = True
        return outcomes

    def spawn_child(self, step: str, new: NewTask) -> Stored:
        """Spawn a task as a step of another one, in one transaction. The step's outcome is the new task's id."""
        task_id, holder = self.claim.task.task_id, self.holder
        return self.engine.database.write(lambda tx: children.spawn_child(tx, task_id, step, holder, new))

    def begin_group(self, step: str, size: int, first: Sequence[NewTask]) -> Stored:
        """Spawn the first tasks of a group as a step. The step's outcome is the group."""
        task_id, holder = self.claim.task.task_id, self.holder
        return self.engine.database.write(
            lambda tx: children.begin_group(tx, task_id, step, holder, size, first)
        )

    def continue_group(self, group: Group, more: Sequence[NewTask]) -> None:
        """Spawn more tasks of a group."""
        self.engine.database.write(lambda tx: children.continue_group(tx, group, self.holder, more))

    def last_poll(self, step: str) -> tuple[str, str]:
        """When a step has asked last, and when it does so again; empty texts if it has not."""
        task_id = self.claim.task.task_id
        return self.engine.database.read(lambda connection: events.last_poll(connection, task_id, step))

    def restart(self, params: str | None, limit_key: str | None) -> None:
        """Begin the task anew, without its steps. `params` (JSON) and `limit_key`: None keeps them."""
        run_id, token, _ = self.holder
        self.engine.database.write(lambda tx: restart(tx, run_id, token, params, limit_key))
        self.claim.ended = True

    def failed_attempts(self, step: str | None, since: str = "") -> int:
        """How many attempts of a step have failed after a time; None stands for the code between the steps.

        A requeue resets the count.
        """
        return self.engine.database.read(
            lambda connection: lookup.failed_attempts(connection, self.claim.task.task_id, step, since)
        )

    def end_undone(self, reason: str | None) -> None:
        """End a task whose steps were undone: it fails for a reason (JSON), or is cancelled."""
        run_id, token, _ = self.holder
        self.engine.database.write(
            lambda tx: transitions.end_undone(tx, require_held(tx, run_id, token), reason)
        )
        self.claim.ended = True
