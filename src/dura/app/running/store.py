"""What a run of a function reads and writes in the store, on behalf of its claim. Any thread may call it.

Calls raise `LeaseLost` if the claim is no longer live, and `TaskCancelledError` if the task is cancelled.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from time import monotonic
from typing import Final, TypeVar

from dura.app.running.outbox import Outbox
from dura.app.running.reasons import error_of_call
from dura.app.steps import retry_delay
from dura.clock import FOREVER, add_seconds
from dura.current import CurrentClaim
from dura.engine import DurableEngine
from dura.errors import LeaseLost, NotStorable, StoreError
from dura.log import logger_of
from dura.retry import RetryStrategy, delay_seconds
from dura.states import OutcomeKind
from dura.store.core.connection import Connection
from dura.store.core.transaction import Transaction, claims_version
from dura.store.lifecycle import lookup, outcomes, transitions
from dura.store.lifecycle.outcomes import Stored
from dura.store.lifecycle.spawn import NewTask
from dura.store.lifecycle.transitions import require_held
from dura.store.operations import attempts, children, events, failed_calls, history, messages, streams
from dura.store.operations.checkpoints import Holder
from dura.store.operations.children import Group
from dura.store.operations.claim import CACHE_SECONDS
from dura.store.operations.claim_steps import ClaimSteps, note_stored
from dura.store.operations.history import Entry, History, Owed
from dura.store.operations.insisting import LastingError, Tries, is_outage
from dura.store.operations.restart import restart
from dura.stored_json.codec import encode

R = TypeVar("R")

logger = logger_of("dura.app")

_PASSING: Final = (OutcomeKind.TIMER, OutcomeKind.CANCELLED)


class RunStore:
    """The store, for one run."""

    __slots__ = (
        "_checked_break",
        "_had_items",
        "_known",
        "_live_until",
        "_outboxes",
        "_restarts",
        "_steps",
        "_version",
        "claim",
        "engine",
        "holder",
        "last_calls",
        "ordinals",
        "task_id",
    )

    def __init__(self, engine: DurableEngine, claim: CurrentClaim) -> None:
        task, cache = claim.task, claim.notes.cache
        assert task.claim_token is not None, "a run of a function is claimed by this dura"
        self.engine = engine
        self.claim = claim
        self.task_id = task.task_id
        self.holder = Holder(task.run_id, task.claim_token, bool(claim.notes.ending))
        self._steps = ClaimSteps(engine.database, task.task_id, self.holder, claim.notes)
        self._version, self._live_until = (0, 0.0) if cache is None else (cache.version, cache.until)
        self._known = 0
        """How many outcomes earlier runs have stored."""
        self._had_items = False
        self._outboxes: list[Outbox] = []
        """The first one counts. It is made on demand, by any thread."""
        self.ordinals = count(1)
        """Numbers the items that the function publishes between its steps."""
        self.last_calls: dict[str, failed_calls.Failure] = {}
        """By step: a failed call that no other follows. `append` records it together with the step's outcome."""
        self._checked_break = engine.database.last_break()
        self._restarts = 0 if task.attempt == 1 else None

    def history(self) -> History:
        """What the task's earlier runs have recorded."""
        if self.claim.notes.fresh:
            return History()
        found = self.engine.database.read(
            partial(history.read_history, task_id=self.task_id, run_id=self.holder.run_id)
        )
        self._known = len(found.outcomes) + len(found.step_spawns)
        self._had_items = found.published is not None
        return found

    def key_of(self, *parts: str) -> str:
        """A key for these texts, which differs between tasks and between the rounds of one that restarts itself."""
        from hashlib import sha256  # Takes long to load.

        if self._restarts is None:
            self._restarts = self.engine.database.read(partial(lookup.restarts, task_id=self.task_id))
        # Other services hold these keys, so the formula must never change.
        return sha256(json.dumps([self.task_id, self._restarts, *parts]).encode()).hexdigest()[:32]

    def is_live(self) -> bool:
        """Whether the store has just shown that the run may go on, so that a step can begin without `find_step`."""
        return self._version == claims_version.value and monotonic() < self._live_until

    def find_step(self, step: str) -> Stored | None:
        """Check that a step may run. Returns its outcome if the holder of an earlier claim has stored one since this run began."""
        version = claims_version.value
        if (latest := self.engine.database.last_break()) != self._checked_break:
            # The step must not build on one that a failover has lost.
            self.engine.database.read(self._require_steps)
            self._checked_break = latest
        found = self._steps.read(step)
        if found is None:
            self._version, self._live_until = version, monotonic() + CACHE_SECONDS
        return found

    def outbox(self) -> Outbox:
        """What the run publishes."""
        if not self._outboxes:
            self._outboxes.append(
                Outbox(self.engine.database, self.task_id, self.holder, had_items=self._had_items)
            )
        return self._outboxes[0]

    def has_outbox(self) -> bool:
        """Whether `flush` may have something to do."""
        return bool(self._outboxes)

    def flush(self) -> None:
        """Write the items that the run has published."""
        if self._outboxes:
            self._outboxes[0].flush()

    def may_have_items(self, step: str) -> bool:
        """Whether `withdraw` may have something to do."""
        return self._outboxes[0].may_have(step) if self._outboxes else self._had_items

    def withdraw(self, step: str) -> None:
        """Withdraw what a step has published."""
        if self.may_have_items(step):
            self.outbox().withdraw(step)

    def withdraw_after_last_step(self) -> None:
        """Withdraw what the function has published since the last outcome."""
        if self.may_have_items(streams.BETWEEN_STEPS):
            self.flush()
            self.engine.database.write(lambda tx: streams.withdraw_after_last_step(tx, self._held(tx)))

    def keep_value(self, step: str, value: str) -> bool:
        """Store a plain value, in one statement with those of other runs. Returns False if the step had an outcome already."""
        self.flush()
        call = self.claim.steps.get(step)
        kept = self._steps.keep(step, value, None if call is None or call.is_poll else call.began)
        self.claim.steps.pop(step, None)
        return kept.value is value

    def durations(self, steps: Iterable[str]) -> dict[str, int]:
        """For how many microseconds the functions of these steps have been executing. A poll counts as a wait."""
        now, calls = self.engine.database.stopwatch(), self.claim.steps
        return {
            step: round((now - call.began) * 1e6)
            for step in steps
            if (call := calls.get(step)) is not None and not call.is_poll
        }

    def failed_call(self, step: str, first_name: str, error: BaseException) -> failed_calls.Failure:
        """Describe a call of a step's function that has just failed."""
        database, call = self.engine.database, self.claim.steps.get(step)
        ended = database.stopwatch()
        began, number = (ended, 1) if call is None else (min(call.began, ended), call.count()[0])
        # A server is asked for the time, and an outage must not keep the failure from being counted.
        now = self.insisting(step, database.now)
        ended_at = add_seconds(now, min(ended - database.stopwatch(), 0.0))
        return failed_calls.Failure(
            first_name, number, add_seconds(ended_at, began - ended), ended_at, error_of_call(error)
        )

    def insisting(self, step: str, write: Callable[[], R]) -> R:
        """Store what has become of a step. It has had its effect: an outage, a lock or a full disk is no reason to repeat that.

        Raises:
            LastingError: The store takes other writes, but not this one.
        """
        logged = ""

        def waits(error: StoreError) -> bool:
            nonlocal logged
            if str(error) != logged:
                logged = str(error)
                logger.warning(
                    "%s: the result of step %r of task %s cannot be stored yet: %s",
                    *(self.claim.task.name, step, self.task_id, error),
                )
            return True

        run_id, token, _ = self.holder
        return Tries(self.engine.database, run_id, token, f"the result of step {step!r}").repeat(write, waits)

    def keep_all(self, entries: Sequence[Entry]) -> dict[str, Stored]:
        """`append`, insisting. A step whose result the store will never take has failed."""
        try:
            return self.insisting(entries[0].step, partial(self.append, entries))
        except LastingError as error:
            if len(entries) > 1:
                return {step: outcome for each in entries for step, outcome in self.keep_all([each]).items()}
            [entry] = entries
            if entry.outcome is None or entry.outcome.kind is not None:
                raise
            logger.warning("%s: task %s: %s", self.claim.task.name, self.task_id, error)
            failed = outcomes.of_failure("NotStorable", str(error), 1, undoes=self.holder.undoing)
            self.last_calls[entry.step] = self.failed_call(
                entry.step, entry.was or entry.step, NotStorable(str(error))
            )
            return self.keep_all([entry._replace(outcome=failed)])

    def is_outage(self, error: BaseException) -> bool:
        """See `insisting.is_outage`."""
        progress = self._known + len(self.claim.notes.stored)
        return is_outage(self.engine.database, error, self.holder.run_id, progress)

    def note_stored(self, stored: Mapping[str, Stored]) -> None:
        """Note that steps have outcomes, which a failover could lose. Those of timers and cancelled calls are deleted in the usual course of a run."""
        self.claim.notes.moved_at = self.engine.database.stopwatch()
        for step in stored:
            self.claim.steps.pop(step, None)
        lasting = (step for step, each in stored.items() if each.kind not in _PASSING)
        note_stored(self.engine.database, self.claim.notes, lasting)

    def append(self, entries: Sequence[Entry]) -> dict[str, Stored]:
        """Store outcomes in this order. Returns what is stored, which another caller may have computed first."""
        notes, took = self.claim.notes, self.durations(entry.step for entry in entries)
        calls = [self.last_calls[entry.step] for entry in entries if entry.step in self.last_calls]

        def operation(tx: Transaction) -> dict[str, Stored] | LeaseLost:
            if notes.lease_seconds is not None:
                transitions.renew_lease(tx, self.holder.run_id, self.holder.token, notes.lease_seconds)
            stored = history.append(tx, self.task_id, self.holder, entries, took)
            for call in calls:
                failed_calls.record(tx, self.task_id, self.holder.run_id, call)
            return stored

        self.flush()
        notes.forget_steps()
        if isinstance(stored := self.engine.database.write(operation), LeaseLost):
            raise stored
        for entry in entries:
            self.last_calls.pop(entry.step, None)
        self.note_stored(stored)
        return stored

    def outcomes_of(self, steps: Sequence[str]) -> dict[str, Stored]:
        """The outcomes that these steps have, in their order."""
        return self.engine.database.read(partial(history.outcomes_of, task_id=self.task_id, steps=steps))

    def forget(self, step: str) -> None:
        """Delete an outcome."""
        self.engine.database.write(lambda tx: outcomes.forget(tx, self._held(tx), step))

    def ask_again(self, asking: events.Wait) -> None:
        """Delete an answer, and ask its question again."""

        def operation(tx: Transaction) -> None:
            events.lock_awaited(tx, [asking])
            outcomes.forget(tx, self._held(tx), asking.step)
            events.look(tx, [asking], parks=False)

        self.claim.notes.forget_steps()
        self.claim.notes.stored.pop(asking.step, None)
        self.engine.database.write(operation)

    def set_aside(self, receiving: events.Wait, why: str) -> None:
        """Refuse the message that a step has received."""
        self.claim.notes.forget_steps()
        self.claim.notes.stored.pop(receiving.step, None)
        self.engine.database.write(partial(messages.set_aside, receiving=receiving, why=why))

    def postpone(
        self,
        step: str,
        counted: attempts.Attempts,
        delay: float,
        reason: str | None,
        allowed: int | None,
        call: failed_calls.Failure | None,
    ) -> attempts.Attempts:
        """Store a step's attempts, when the next one is due, and the call that has failed."""
        self.claim.notes.moved_at = self.engine.database.stopwatch()
        return self.engine.database.write(
            lambda tx: attempts.postpone(tx, self.holder, step, counted, delay, reason, allowed, call)
        )

    def note_unreached(self, steps: Sequence[str]) -> None:
        """Note finished steps that the function no longer calls."""
        run_id, token, _ = self.holder
        text = encode(list(steps), "the names of steps") if steps else None
        self.engine.database.write(lambda tx: transitions.note_unreached(tx, run_id, token, text))

    def note_owed(self, owed: Owed) -> None:
        """Store which undo steps the task owes."""
        self.engine.database.write(lambda tx: history.note_owed(tx, self._held(tx), owed))

    def look(
        self,
        waits: Sequence[events.Wait],
        parked: Callable[[Transaction], None],
        *,
        parks: bool | None = True,
        until: str = FOREVER,
        first_only: bool = False,
    ) -> events.Look:
        """See `events.look`. With `parks=None`, the run is only parked if its queue is paused or limited.

        `parked` is called in the transaction that parks it.
        """
        notes, queue = self.claim.notes, self.claim.task.queue
        if notes.deadline_at and not notes.ending:
            until = min(until, notes.deadline_at)

        def operation(tx: Transaction) -> events.Look:
            events.lock_awaited(tx, waits)
            if not notes.ending:
                lookup.refuse_ending(tx.connection, self.task_id)
            leaves = lookup.is_restricted(tx.connection, queue) if parks is None else parks
            found = events.look(tx, waits, parks=leaves, until=until, first_only=first_only)
            if found.parked:
                parked(tx)
            return found

        self.flush()
        notes.forget_steps()
        found = self.engine.database.write(operation)
        self.claim.ended |= found.parked
        # The end of a wait after which a step is called is not stored.
        polls = {each.step for each in waits if events.precedes_call(each.event)}
        self.note_stored({step: outcome for step, outcome in found.outcomes.items() if step not in polls})
        return found

    def spawn_children(
        self, new: Mapping[str, tuple[NewTask, str | None]], *, in_step: bool
    ) -> dict[str, Stored]:
        """See `children.spawn_children`."""
        self.claim.notes.forget_steps()
        stored = self.engine.database.write(
            lambda tx: children.spawn_children(tx, self.holder, new, in_step=in_step)
        )
        self.note_stored(stored)
        return stored

    def begin_group(self, step: str, size: int, first: Sequence[NewTask]) -> Stored:
        """Spawn the first tasks of a group as a step. The step's outcome is the group."""
        self.claim.notes.forget_steps()
        stored = self.engine.database.write(
            lambda tx: children.begin_group(tx, self.task_id, step, self.holder, size, first)
        )
        self.note_stored({step: stored})
        return stored

    def continue_group(self, group: Group, more: Sequence[NewTask]) -> None:
        """Spawn more tasks of a group."""
        self.engine.database.write(lambda tx: children.continue_group(tx, group, self.holder, more))

    def last_poll(self, step: str) -> tuple[str, str]:
        """When a step has asked last, and when it does so again; empty texts if it has not."""
        return self.engine.database.read(lambda connection: events.last_poll(connection, self.task_id, step))

    def restart(self, params: str | None, limit_key: str | None) -> None:
        """Begin the task anew, without its steps. `params` (JSON) and `limit_key`: None keeps them."""
        run_id, token, _ = self.holder
        self._end(lambda tx: restart(tx, run_id, token, params, limit_key))

    def failed_attempts(self) -> int:
        """How often the code between the steps has failed. A requeue resets the count."""
        return self.engine.database.read(partial(lookup.failed_attempts, task_id=self.task_id))

    def retry_delay(
        self, failures: int, of_step: RetryStrategy | None = None, default: RetryStrategy | None = None
    ) -> float:
        """Seconds until the next attempt. A step's strategy comes first, then one that the task was spawned with, then the defaults."""
        if of_step is not None:
            return delay_seconds(of_step.to_dict(), failures)
        own = self.engine.database.read(
            partial(lookup.own_retry_delay, task_id=self.task_id, failures=failures)
        )
        if own is not None:
            return own
        return retry_delay(failures) if default is None else delay_seconds(default.to_dict(), failures)

    def end_undone(self, reason: str | None) -> None:
        """End a task whose steps were undone: it fails for a reason (JSON), or is cancelled."""
        run_id, token, _ = self.holder
        self._end(lambda tx: transitions.end_undone(tx, require_held(tx, run_id, token), reason))

    def fail_intact(self, reason: str) -> None:
        """Fail a task that had nothing to undo, so that a requeue keeps its steps."""
        self._end(lambda tx: history.fail_intact(tx, self.holder, reason))

    def _end(self, change: Callable[[Transaction], object]) -> None:
        """End the claim by a change that relies on its steps."""

        def operation(tx: Transaction) -> None:
            self._require_steps(tx.connection)
            change(tx)

        self.flush()
        self.engine.database.write(operation)
        self.claim.ended = True

    def _require_steps(self, connection: Connection) -> None:
        self.engine.database.require_steps(connection, self.task_id, tuple(self.claim.notes.stored))

    def _held(self, tx: Transaction) -> str:
        return require_held(tx, self.holder.run_id, self.holder.token).task_id
