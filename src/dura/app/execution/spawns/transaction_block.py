"""Follows a `with app.transaction()` that a task's function has opened between its steps."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from dura.app.execution.execution import Execution
from dura.app.execution.spawns.spawns import Spawns, open_block
from dura.app.replay.spawn_matching import Call, Noted, Spawn
from dura.db.backend import Backend
from dura.db.transaction import Transaction
from dura.records.step_outcomes import of_spawn
from dura.store.claims.fencing import NO_LONGER_HELD
from dura.store.queries.engine_queries import refuse_ending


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
                with run.spawns.inside_block():
                    yield tx
                self._check_commit()
        except BaseException:
            self.take_back(0)
            raise
        finally:
            open_block.set(before)
        if self._stored:
            run.store.note_stored({each.step: of_spawn(each.task_id, each.kind) for each in self._stored})

    def is_open_in(self, spawns: Spawns) -> bool:
        """Whether the block belongs to this run, and the calling thread is inside it."""
        return spawns is self._run.spawns and self._database.in_transaction()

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
        if lost and not self._run.lifecycle.stopped:
            if self._database.in_transaction():
                self.note_spawned_outside(lost)
            self._run.spawns.store(lost)

    def _check_commit(self) -> None:
        run = self._run
        if self.doubted:
            with run.spawns.deferring():
                run.spawns.matcher.check(self.doubted)
        # Do not commit new children if the task is being cancelled. On PostgreSQL, this check locks the run's row,
        # which blocks lease renewals and steps. So it comes just before the commit.
        if self._stored:
            try:
                self._database.write(lambda tx: refuse_ending(tx.connection, run.store.held(tx)))
            except NO_LONGER_HELD as error:
                raise run.failures.lose(error) from error
