"""Transactions that change the application's own tables together with the store."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, cast

from dura.app.handle import Handle
from dura.app.run import TaskRun
from dura.app.steps import Step
from dura.app.task import Task
from dura.checks import check_text, check_unreserved_name
from dura.codec import encode
from dura.errors import InvalidValue, StoreError, TransactionError, shown
from dura.store import checkpoints, events, outcomes
from dura.store.outcomes import Stored
from dura.store.spawn import spawn
from dura.store.transaction import Transaction as StoreTransaction
from dura.store.transitions import NO_LONGER_HELD, require_held
from dura.values import Codec, as_json

if TYPE_CHECKING:
    from dura.app.application import Dura

F = ParamSpec("F")
P = ParamSpec("P")
R = TypeVar("R")

_COMMENT: Final = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)

_ENDS_TRANSACTION: Final = re.compile(
    r"[\s;]*(?:COMMIT|END|ABORT|ROLLBACK(?!\s+(?:TRANSACTION\s+)?TO\b))\b", re.IGNORECASE
)


class Writer:
    """Spawns tasks and emits events in a transaction. Workers see them when it is committed."""

    def __init__(self, app: Dura, write: Callable[[Callable[[StoreTransaction], Any]], Any]) -> None:
        self._app = app
        self._write = write
        self._parent = "", ""

    def spawn(self, task: Task[F, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """`task.spawn(...)` in this transaction. If that is rolled back, the handle's task does not exist."""
        if not isinstance(task, Task) or task.definition.app.path != self._app.path:
            raise InvalidValue(f"spawn takes a task of {self._app!r} first, not {shown(task)}")
        new = task.new(args, kwargs)._replace(parent_id=self._parent[0], parent_step=self._parent[1])
        [[ref]] = self._write(lambda tx: spawn(tx, [[new]]))
        return Handle(task.definition, ref.task_id, created=ref.created)

    def emit(self, event: str, payload: Any = None) -> None:
        """`app.emit(...)` in this transaction."""
        check_unreserved_name(event, "an event's name")
        text = encode(as_json(payload), f"the payload of event {event!r}")

        def operation(tx: StoreTransaction) -> None:
            emission = events.emit(tx, event, text, None)
            while emission.more:
                emission = events.finish_wake(tx, event)

        self._write(operation)


class Transaction(Writer):
    """An open transaction on the store's database, from `app.transaction()` or `ctx.transaction(...)`."""

    def __init__(self, app: Dura, tx: StoreTransaction, parent: tuple[str, str] | None = None) -> None:
        super().__init__(app, self._join)
        self._database = app.engine.database
        self._tx = tx
        self._parent = parent or ("", "")

    def execute(self, sql: str, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> list[tuple[Any, ...]]:
        """Execute one statement on the application's tables, and return its rows. The driver's errors are raised as they are.

        Raises:
            TransactionError: The transaction has ended, or the statement would end it.
        """
        self._database.require_open(self._tx)
        if _ENDS_TRANSACTION.match(_COMMENT.sub(" ", check_text(sql, "sql"))):
            raise TransactionError(
                "a statement cannot end this transaction. Leave its block to commit, or raise an exception to roll back."
            )
        return self._tx.execute_for_application(sql, parameters)

    def _join(self, operation: Callable[[StoreTransaction], R]) -> R:
        self._database.require_open(self._tx)
        return self._database.write(operation)


@contextmanager
def begin(app: Dura) -> Iterator[Transaction]:
    """A transaction for the block."""
    with app.engine.database.transaction() as tx:
        yield Transaction(app, tx)


def as_step(
    run: TaskRun, options: Step | None, name: str, codec: Codec, fn: Callable[..., R]
) -> Callable[..., R]:
    """The function of a step that calls `fn` in a transaction. It stores the result itself, and returns it as `Stored`."""
    if iscoroutinefunction(fn) or (options is not None and options.timeout is not None):
        raise InvalidValue(
            f"step {name!r} holds the write lock until its function returns, so it cannot be async or have a timeout. "
            "Do what takes time in a step before it."
        )
    step = _TransactionStep(fn)
    step.run, step.name, step.codec = run, name, codec
    return cast("Callable[..., R]", step)  # What `ctx.step` makes of it.


class _TransactionStep(partial[Any]):
    """A `partial`, so that the type of the result is read from the function inside."""

    run: TaskRun
    name: str
    codec: Codec

    def __call__(self, /, *args: Any, **kwargs: Any) -> Stored:
        run, name, holder = self.run, self.name, self.run.store.holder
        database = run.engine.database
        try:
            with database.transaction() as tx:
                try:
                    known = database.read(
                        partial(checkpoints.look, task_id=run.task_id, step=name, holder=holder)
                    )
                except NO_LONGER_HELD as error:
                    raise run.lose(error) from error
                if known is not None:
                    return known
                result = super().__call__(Transaction(run.app, tx, (run.task_id, name)), *args, **kwargs)
                text = encode(
                    self.codec.dump(result, name), f"the result of step {name!r} of task {run.task_id}"
                )
                database.require_open(tx)
                try:
                    # On a server, the run can be taken away until this call has locked it.
                    database.write(lambda tx: require_held(tx, holder.run_id, holder.token))
                except NO_LONGER_HELD as error:
                    raise run.lose(error) from error
                database.write(lambda tx: outcomes.write(tx, run.task_id, name, text, holder.run_id))
        except StoreError as error:
            # The next run finds the changes together with the result, or neither.
            raise run.lose(error) from error
        return Stored(text)
