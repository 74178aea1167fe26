"""Carries out the spawns of a task's code, and the sends that it makes in a transaction between its steps.

Between steps, `app/replay/spawn_matching.py` decides whether a call is new. No replay comes back to other
code, such as a step, a task without a context or a forked process. There each call is an effect like any
other: it is stored at once, and happens again if the code runs again. It only gets what an earlier attempt
made with equal arguments if the code skips equal calls (see `Effects.skips`), or if the task was waiting for
that child when it was interrupted.

A call is made in one of three ways:

- On its own, in a transaction of dura's.
- In the function's `with app.transaction()`, whose rollbacks dura sees (see `Block`).
- In a transaction of the application. dura cannot see how that ends, so a call that claims a record marks it in
  the transaction. If a later equal call finds the mark gone, the transaction was rolled back and is being retried.
"""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from dura.app.execution.call_checks import allow_call, placeholder_for, provenance_of, skip_call
from dura.app.execution.current_execution import handled_by_caller, records_transactions, scope_in_context
from dura.app.execution.execution import LOST, Executing, Execution, Write, open_block
from dura.app.replay.replay import RUN, SKIP
from dura.app.replay.spawn_matching import Call, EarlierSpawns, Effects, Noted, Reread, Spawn, step_name
from dura.base.ids import new_id
from dura.base.log import logger_of
from dura.base.states import OutcomeKind
from dura.base.store_address import is_server
from dura.db.backend import Backend
from dura.db.transaction import Transaction
from dura.engine import DurableEngine
from dura.errors import StepFailed, StoreBusy, Unfit
from dura.records import TaskRef
from dura.records.step_outcomes import Stored, of_spawn, of_write
from dura.store.claims.fencing import NO_LONGER_HELD
from dura.store.queries.engine_queries import refuse_ending
from dura.store.spawning import child_tasks
from dura.store.spawning.child_tasks import BATCH, Insert, NewChild
from dura.store.spawning.new_task import NewTask
from dura.store.steps import checkpoint_rows
from dura.store.waits.messages import NewMessage, send, sent_by_same

logger = logger_of("dura.app")

type Prepare = Callable[[NewTask], NewTask]
"""Returns the final form of a task to spawn. It is only called if the spawn has no child yet."""


def spawn_of(new: NewTask, reread: Reread | None, was: str | None, *, by_position: bool = False) -> Spawn:
    """Describe a spawn that the calling code makes. `was` is the task's former name."""
    scope, error = scope_in_context(), handled_error()
    return Spawn(
        series=scope + new.task_name,
        params=new.params,
        reread=reread,
        in_handler=error is not None,
        handles_retry=error is not None and not isinstance(error, StepFailed),
        by_position=by_position,
        new=new,
        scope=scope,
        was=was and scope + was,
    )


def handled_error() -> BaseException | None:
    """Return the exception that the calling code is handling, if any."""
    error = sys.exception()
    return handled_by_caller.get() if error is None else error


@contextmanager
def deferring(run: Execution) -> Iterator[None]:
    """If a call in the block does not fit the stored ones, end the run so that the task waits for corrected code."""
    try:
        yield
    except Unfit as error:
        raise run.leave_to_others(error) from None


def request(run: Execution, spawn: Spawn, prepare: Prepare) -> Spawn:
    """Match a spawn that the task's function makes outside of transactions, or else leave it undecided."""
    if spawn.in_handler:
        run.failure_path.note_call(spawn, handled_error())
    try:  # `with deferring` would slow down every spawn.
        is_matched = (
            run.spawns.match(spawn) if run.definition.takes_context else _match_effect(run, spawn, None)
        )
    except Unfit as error:
        raise run.leave_to_others(error) from None
    if not is_matched:
        spawn.new = prepare(spawn.new)
        run.spawns.postpone(spawn)
    return spawn


def spawn_effect(run: Execution, spawn: Spawn, prepare: Prepare, write: Write | None) -> None:
    """Make a spawn from code that is not replayed. `write` is the application's transaction, if any."""
    if spawn.in_handler and (executing := run.executing()) is not None:
        run.failure_path.note_call_in_step(executing.step.name, spawn, handled_error())
    elif spawn.in_handler:
        run.failure_path.note_call(spawn, handled_error())
    if not _match_effect(run, spawn, write):
        spawn.new = prepare(spawn.new)
        store_spawns(run, [spawn], write)


def spawn_at_once(
    run: Execution,
    spawns: Sequence[Spawn],
    prepare: Prepare,
    write: Write | None,
    insert: Insert | None = None,
) -> None:
    """Make spawns between steps, in the open block or with the application's `write`.

    A replay that collects undo steps skips the new ones, which then have no `task_id`.
    """
    new = []
    with _placing(run, spawns, write):
        for spawn in spawns:
            spawn.may_be_rolled_back, spawn.attempt = True, write and run.effects.attempt
            if not spawn.task_id and not spawn.is_repeated:
                if run.collects_undos:
                    skip_call(run, spawn.step)
                else:
                    spawn.new = prepare(spawn.new)
                    new.append(spawn)
        if new:
            store_spawns(run, new, write, insert)


def spawn_by_name(
    run: Execution, engine: DurableEngine, tasks: Sequence[NewTask], insert: Insert
) -> list[TaskRef] | None:
    """Implement `Execution.spawn_by_name`. `insert` creates the new tasks, which are not children."""
    if not (run.is_replayed() and records_transactions(run) and run.definition.is_in(engine)):
        return None
    spawns, known = [], run.definition.app.tasks
    for new in tasks:
        task = known.get(new.task_name)
        spawn = spawn_of(new, task and task.definition.parameters.reread, task and task.definition.was)
        spawn.stem = f"spawn({spawn.scope + (new.idempotency_key or new.task_name)!r})"
        allow_call(run, spawn.series, "write")
        spawns.append(spawn)
    spawn_at_once(run, spawns, run.with_meta, engine.database.write, insert)
    refs = run.read(partial(child_tasks.latest_runs, task_ids=[each.task_id for each in spawns]))
    return [
        replace(refs[each.task_id], created=each.task_id == each.new.task_id)
        if each.task_id
        else placeholder_for(run, each.step)
        for each in spawns
    ]


def send_at_once(run: Execution, call: Call, new: NewMessage, write: Write | None) -> None:
    """Send a message between steps, in the open block or with the application's `write`."""

    def operation(tx: Transaction) -> None:
        send(tx, new)
        made = call.record(made_in=write and run.effects.attempt)
        checkpoint_rows.write(
            tx, run.task_id, call.step, of_write(returned=True), run.holder.run_id, record=made
        )

    with _placing(run, [call], write):
        if run.replay.write(call.step) is RUN:
            run.write_in(write or run.database.write, operation)


def recorded(run: Execution, name: str) -> Stored | None:
    """Return a call's outcome from an earlier run, `SKIPPED` if the call is skipped, or None if it must be made."""
    found = run.replay.call(name)
    if found is not RUN and found is not SKIP:
        run.replay.note_delivery(name)
        return found  # type: ignore[return-value]
    if run.known_spawns is not None:
        decide_spawns(run)
    return None if found is RUN else skip_call(run, name)


def decide_spawns(run: Execution, *, everything: bool = True, needed: Spawn | None = None) -> None:
    """Store the undecided spawns that are new.

    Args:
        run: The execution.
        everything: Whether no spawn may stay undecided.
        needed: A spawn that the caller needs. If another thread is about to store it, this call stores it too.
    """
    if needed is None and not (run.known_spawns and run.known_spawns.undecided):
        return
    try:
        new = run.spawns.decide(everything=everything)
    except Unfit as error:
        raise run.leave_to_others(error) from None
    if needed is not None and needed.step and not needed.task_id and needed not in new:
        new.append(needed)
    if new and run.open_blocks and (block := run.block()):
        block.note_spawned_outside(new)
    for start in range(0, len(new), BATCH):
        store_spawns(run, new[start : start + BATCH])


def store_spawns(
    run: Execution, spawns: Sequence[Spawn], write: Write | None = None, insert: Insert | None = None
) -> None:
    """Store new spawns, and give each its `task_id`. `write` is the application's transaction, if any."""
    step, block, new = run.executing(), None, []
    if run.refusal is not None and step is None:
        raise run.leave_to_others(run.refusal)
    is_replayed = run.is_replayed()
    if is_replayed and run.new_steps is not None:
        # A write of its own could wait forever for the application's transaction.
        may_write = write is None and not run.database.in_transaction()
        run.new_steps.check_spawns(spawns, run.loop, may_write=may_write)
    for each in spawns:
        provenance = provenance_of(run, each.step, in_handler=each.in_handler) if is_replayed else None
        # Only a child keeps its first params. A later debounced spawn or a restart overwrites those of others.
        is_child = insert is None and each.new.debounce_key is None
        record = each.record(has_params=not is_child, made_in=each.attempt)
        new.append(NewChild(each.new, record, each.kind, each.was, provenance))
    if write is None and run.database.in_transaction():
        write, block = run.database.write, run.block()
    stored = _spawn_children(run, new, write, step, insert)
    for spawn, (name, task_id) in zip(spawns, stored, strict=True):
        spawn.step, spawn.task_id = name, task_id
    if block is not None:
        block.note_spawned(spawns)


class Block:
    """One `with app.transaction()` block that a task's function has opened between its steps.

    A rollback removes the rows of the block's spawns and sends, so the run must forget those calls too.
    Otherwise a block that is retried in a replay would find the stored child taken, and spawn a second one.
    """

    def __init__(self, run: Execution, database: Backend) -> None:
        self._run, self._database = run, database
        self.calls: Noted = []
        self.doubted: list[Call] = []
        """The calls that may be earlier ones with other arguments, unless they are rolled back as those were."""
        self._stored: list[Spawn] = []
        self._lost: list[Spawn] = []
        """The spawns from before the block that it has stored, and whose rows the current rollback has removed."""

    @contextmanager
    def open(self) -> Iterator[Transaction]:
        """Begin the transaction, and tell the run how it has ended."""
        run, before = self._run, open_block.get()
        try:
            open_block.set(self)
            with self._database.transaction() as tx:
                run.open_blocks += 1
                try:
                    yield tx
                finally:
                    run.open_blocks -= 1
                self._check_commit()
        except BaseException:
            self.take_back(0)
            raise
        finally:
            open_block.set(before)
        if self._stored:
            run.note_stored({each.step: of_spawn(each.task_id, each.kind) for each in self._stored})

    def is_open_in(self, run: Execution) -> bool:
        """Whether the block belongs to this run, and the calling thread is inside it."""
        return run is self._run and self._database.in_transaction()

    def note_spawned(self, spawns: Sequence[Spawn]) -> None:
        """Record that these spawns were stored in this transaction."""
        self.calls.append(partial(self._stored.__delitem__, slice(len(self._stored), None)))
        self._stored += spawns

    def note_spawned_outside(self, spawns: Sequence[Spawn]) -> None:
        """Record that this transaction stores spawns that the function has made before it."""
        self.calls.append(partial(self._lost.extend, spawns))

    def take_back(self, kept: int) -> None:
        """Make the run forget the spawns and sends that a rollback has removed from the store.

        `kept` is the number of this block's calls that survive: 0 after a full rollback, or the number made
        before the savepoint.
        """
        while len(self.calls) > kept:
            self.calls.pop()()
        lost = self._lost.copy()
        self._lost.clear()
        if lost and not self._run.stopped:
            if self._database.in_transaction():
                self.note_spawned_outside(lost)
            store_spawns(self._run, lost)

    def _check_commit(self) -> None:
        run = self._run
        if self.doubted:
            with deferring(run):
                run.spawns.check(self.doubted)
        # Do not commit new children if the task is being cancelled. On PostgreSQL, this check locks the run's row,
        # which blocks lease renewals and steps. So it comes just before the commit.
        if self._stored:
            try:
                self._database.write(lambda tx: refuse_ending(tx.connection, run.held(tx)))
            except NO_LONGER_HELD as error:
                raise run.lose(error) from error


def _spawn_children(
    run: Execution,
    new: Sequence[NewChild],
    write: Write | None,
    step: Executing | None,
    insert: Insert | None,
) -> list[tuple[str, str]]:
    """Spawn child tasks, and return the name of each spawn's record and the id of its task."""
    if run.dry is not None:
        if write is not None:
            write(lambda _: None)  # A dry run refuses this, as it does the application's other writes.
        for each in new if step is None else ():
            run.dry.pretend_spawn(each.record.step)
        made_up = [(each.record.step, new_id()) for each in new]
        for each, (name, task_id) in zip(new, made_up, strict=True):
            run.dry.keep(name, of_spawn(task_id, each.kind))
        return made_up
    operation = partial(
        child_tasks.spawn_children, holder=run.holder, parent_id=run.task_id, new=new, insert=insert,
        is_held=write is not None, in_step=step is not None, in_exit=step is not None and step.step.is_exit,
    )  # fmt: skip
    if write is None:
        try:
            stored = run.write_own(operation)
        except LOST as error:
            if isinstance(error, StoreBusy) and run.open_blocks and not is_server(run.engine.db_path):
                raise StoreBusy(
                    f"{error.path}: another thread of task {run.task_id} is inside `with app.transaction()`, "
                    "and holds the write lock. If that block waits for this thread, move the wait after the block.",
                    path=error.path,
                ) from error
            raise run.lose(error) from error
        run.note_stored({name: outcome for name, outcome, _ in stored})
    else:
        stored = run.write_in(write, operation, refuses_ending=step is None)
    return [(name, task_id) for name, _, task_id in stored]


def _match_effect(run: Execution, spawn: Spawn, write: Write | None) -> bool:
    """Give a spawn the child of an earlier attempt and return True, or else name it as new.

    `write` runs an operation in the caller's transaction, if there is one.
    """
    effects = run.effects
    new, skips = spawn.new, effects.skips
    # A fork between steps must keep out of the series of its parent's calls, which a replay owes.
    suffix = " fork" if run.definition.takes_context and not effects.scope else ""
    key = new.idempotency_key
    spawn.series = f"{effects.scope}{spawn.scope}{key or new.task_name}{suffix}"
    spawn.attempt, spawn.in_handler, spawn.in_step = effects.attempt, False, effects.step
    # A requeue brings back the children of `SPAWN` records, since the next attempt gets them again.
    if effects.scope or suffix or not (skips or key):
        spawn.kind = OutcomeKind.STEP_SPAWN
    # A deploy may have added the key, or renamed the task.
    unkeyed = (spawn.scope + new.task_name, spawn.was)
    names = dict.fromkeys([*(f"{effects.scope}{each}{suffix}" for each in unkeyed if each)])
    if new.new_if_ended:
        names[spawn.series] = None
    for name in names if skips and new.debounce_key is None else ():
        if _reuse(run, _earlier_in(run, effects, name), spawn, write):
            return True
    is_numbered = key is None or new.new_if_ended
    spawn.number = next(_earlier_in(run, effects, spawn.series).numbers) if is_numbered else 1
    spawn.step, spawn.was = step_name(spawn.series, spawn.number), None
    if key is None and new.debounce_key is None:
        earlier = effects.earlier[spawn.series]
        if earlier.children and any(earlier.all.equal_to(new.params, None)) and not skips:
            _warn(run, f"spawns {new.task_name!r} again with the arguments of an earlier attempt")
    return False


def note_send(run: Execution, new: NewMessage) -> None:
    """Log a warning if a message without a key repeats one of an earlier attempt."""
    effects = run.effects
    if effects.is_retry:
        if new.task_id not in effects.messages:
            effects.messages.setdefault(new.task_id, run.database.read(partial(sent_by_same, new=new)))
        if (new.topic, new.value, new.classes) in effects.messages[new.task_id]:
            _warn(run, f"sends task {new.task_id} a message again that it has sent before this attempt")


def _earlier_in(run: Execution, effects: Effects, name: str) -> EarlierSpawns:
    if name not in effects.earlier:
        stored, records = run.replay.history.series, []
        # The worker's process does not see what its forks store.
        if name in stored or os.getpid() != run.claim.pid:
            records = run.read(partial(child_tasks.spawns_in_series, task_id=run.task_id, series=name))
        effects.earlier.setdefault(name, EarlierSpawns(records, effects.attempt))
        stored.setdefault(name, [])
    return effects.earlier[name]


def _reuse(run: Execution, earlier: EarlierSpawns, spawn: Spawn, write: Write | None) -> bool:
    for steps in earlier.all.equal_to(spawn.params, spawn.reread) if earlier.children else ():
        start = earlier.used.get(id(steps), 0)
        take = partial(
            child_tasks.take_record,
            task_id=run.task_id,
            steps=steps,
            start=start,
            attempt=run.effects.attempt,
        )
        index = run.write_in(write, take)
        earlier.used[id(steps)] = min(index + 1, len(steps))
        if index < len(steps):
            spawn.step, spawn.task_id, spawn.is_repeated = (
                steps[index],
                earlier.children[steps[index]],
                True,
            )
            return True
    return False


def _warn(run: Execution, what: str) -> None:
    if run.definition.warnings.is_first("repeated call"):
        logger.warning(
            "%s: task %s %s, so that work may be done twice. To prevent that, give the call a key, make it between "
            "the steps of a task with a context, or set `repeat_spawns=False`. This is logged once per task name.",
            *(run.definition.name, run.task_id, what),
        )


@contextmanager
def _placing(run: Execution, calls: Sequence[Call], write: Write | None) -> Iterator[None]:
    """Decide calls at once, for a block that stores the new ones. If that block raises, they are forgotten."""
    spawns, block, placed = run.spawns, None if write else run.block(), []
    try:
        with deferring(run):
            for call in calls:
                if write is None or not _retake(run, call, write):
                    if not spawns.match(call):
                        spawns.place(call, None if block is None else block.doubted)
                    placed.append(call)
        if write is not None:
            _mark(run, [call for call in placed if call.is_repeated], write)
        yield
    except BaseException:
        for call in reversed(placed):
            spawns.take_back(call)
        raise
    for call in placed:
        if call.in_handler:
            run.failure_path.note_call(call, handled_error())
        if block is not None:
            block.calls.append(partial(spawns.take_back, call))


def _mark(run: Execution, calls: Sequence[Call], write: Write) -> None:
    if calls:
        steps = [call.step for call in calls]
        run.write_in(
            write,
            partial(child_tasks.mark_repeated, task_id=run.task_id, steps=steps, attempt=run.effects.attempt),
        )
    for call in calls:
        run.spawns.repeated.setdefault(_identity(call), []).append(call)


def _retake(run: Execution, call: Call, write: Write) -> bool:
    """Give a call the record of an equal one that the application has rolled back, if there is one."""
    if not (equal := run.spawns.repeated.get(_identity(call))):
        return False
    steps = [each.step for each in equal]
    take = partial(
        child_tasks.take_record,
        task_id=run.task_id,
        steps=steps,
        start=len(steps),
        attempt=run.effects.attempt,
    )
    if (index := run.write_in(write, take)) == len(steps):
        return False
    found = equal[index]
    call.step, call.is_repeated = found.step, True
    if isinstance(call, Spawn) and isinstance(found, Spawn):
        call.task_id = found.task_id
    return True


def _identity(call: Call) -> tuple[str, str]:
    return call.stem, "" if call.by_position else call.params
