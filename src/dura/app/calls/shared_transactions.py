"""Transactions that change the application's own tables together with the store."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Final
from uuid import UUID

from dura.app.calls import send_message
from dura.app.calls.encode_result import dump_result
from dura.app.definitions import store_override
from dura.app.definitions.hooks import AroundSpawn
from dura.app.definitions.inspect_function import returns_coroutine
from dura.app.definitions.task_definition import Application
from dura.app.execution.current_execution import in_function, meta_of, records_transactions, run_in_context
from dura.app.execution.handled_error import with_handled
from dura.app.handle import Handle
from dura.app.missing_await import needs_await
from dura.app.task import Task, as_task
from dura.base.argument_checks import (
    check_allowed_steps,
    check_name,
    check_optional_name,
    check_task_id,
    check_text,
    check_unreserved_name,
)
from dura.base.runtime.context_managers import contextmanager
from dura.base.store_address import is_server
from dura.db.backend import ReadOnly
from dura.db.shared_transactions.unwrap_connection import is_async_session
from dura.db.transaction import Transaction as StoreTransaction
from dura.engine import actor_of
from dura.errors import InvalidValue, TransactionError, shown
from dura.parsing.durations import Duration
from dura.records import FullTaskInfo, OpenQuestion
from dura.records.step_outcomes import Stored
from dura.store.claim_state.held_claim import with_replay_keys
from dura.store.operators.task_with_run import Seen
from dura.store.queries.task_info import full_info
from dura.store.spawning.insert_tasks import insert_for_callers
from dura.store.undo import cancel as cancelling
from dura.store.waits import events
from dura.store.waits.messages import send
from dura.values.payloads import encode_payload
from dura.values.stored_json import decode, encode
lazy from dura.app.calls import handle_calls_in_task, once_only_writes
lazy from dura.app.client.sqlalchemy_async import run_in
lazy from dura.app.definitions.step_options import StepCall
lazy from dura.app.execution.execution import Execution
lazy from dura.app.execution.spawns.transaction_block import Block
lazy from dura.app.execution.store_access import Write
lazy from dura.db.sql_tokens import tokens
lazy from dura.store.scheduling import schedules
lazy from dura.store.waits import questions
lazy from dura.timing import Cron, Every

_COMMENT: Final = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)

_ENDS_TRANSACTION: Final = re.compile(
    r"[\s;]*(?:COMMIT|END|ABORT|PREPARE\s+TRANSACTION|ROLLBACK(?!\s+(?:(?:TRANSACTION|WORK)\s+)?TO\b))\b",
    re.IGNORECASE,
)

_of_step: Final[ContextVar[Transaction | None]] = ContextVar("dura_transaction_of_step", default=None)
"""The transaction of the `ctx.transaction` step that is executing, or None."""


class Writer:
    """Calls that change the store in a transaction. Workers see the changes when it is committed.

    `app.using` returns a `Writer`, and a `Transaction` has the same methods.
    """

    def __init__(
        self,
        app: Application,
        write: Callable[[Callable[[StoreTransaction], Any]], Any],
        session: object = None,
    ) -> None:
        self._app, self._session = app, session
        self._write = write
        self._is_own = False
        """Whether each call commits separately, instead of joining an open transaction."""
        self._parent: tuple[Execution, str] | None = None
        """In `ctx.transaction`, the run and the name of the step that own this transaction. Otherwise None."""
        self._children: list[str] = []
        """The ids of the child tasks that the `ctx.transaction` step has spawned."""

    @classmethod
    def _alone(cls, app: Application) -> Writer:
        """Return a `Writer` that commits each call in a separate transaction."""
        writer = cls(app, app.engine.database.write)
        writer._is_own = True
        return writer

    @classmethod
    def _awaited(cls, app: Application, session: object) -> Writer:
        """Return a `Writer` for an async SQLAlchemy session. It supports only `aspawn`, which opens the store."""
        return cls(app, _refuse_unawaited, session)

    def spawn[**P, **F, R](self, task: Task[F, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Do what `task.spawn` does, in this transaction.

        If the transaction is rolled back, the handle's task does not exist. Inside a task of the same store, the
        new task is a child of that task.
        """
        task = as_task(task, "spawn")
        if task.definition.app.path != self._app.path:
            raise InvalidValue(
                f"the first argument of spawn must be a task of {self._app!r}, not {shown(task)}"
            )
        parent = self._parent
        run = run_in_context() if parent is None else parent[0]
        if (
            parent is None
            and run is not None
            and records_transactions(run)
            and task.definition.is_in(run.engine)
        ):
            options, write = task._options, self._write_for(run)  # noqa: SLF001
            if handle := handle_calls_in_task.spawn(
                Handle, run, options, args, kwargs, write, of_writer=True
            ):
                return handle
            run = None
        with AroundSpawn(task.definition.app.hooks, meta_of(run)) as hooks:
            new = hooks.begin(task.new(args, kwargs))
            if parent is None:
                [new] = with_replay_keys([new])
                if refuse := self._app.engine._refuse_tests:  # noqa: SLF001
                    refuse()
            else:
                new = new._replace(parent_id=parent[0].task_id, parent_step=parent[1])
            [[ref]], reused_keys = self._write(lambda tx: (insert_for_callers(tx, [[new]]), tx.reused_keys))
            if reused_keys:  # Warn now, since dura does not see the commit of the application's connection.
                self._app.engine.database.note_reused_keys(reused_keys)
                self._app.engine.database.log_warnings()
            if parent is not None and ref.created and new.debounce_key is None:
                self._children.append(ref.task_id)
            hooks.spawned(ref.task_id)
        return Handle(task.definition, ref.task_id, created=ref.created)

    @needs_await
    async def aspawn[**P, **F, R](
        self, task: Task[F, P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[R]:
        """The form of `spawn` for SQLAlchemy's `AsyncSession`, `async_scoped_session` and `AsyncConnection`.

        The event loop keeps running while the call waits for the database. If you cancel the call during
        one of its statements, the whole transaction is lost, as with a statement of your own.

        Raises:
            InvalidValue: `app.using` was given another kind of connection.
            StoreBusy: A lock was not released in time, or the server does not answer.
        """
        if not is_async_session(self._session):
            raise InvalidValue(
                "aspawn needs app.using(session) with an AsyncSession or AsyncConnection of SQLAlchemy. With a "
                "connection or transaction that is not async, call spawn instead."
            )

        def call(inner: object) -> Handle[R]:
            writer: Writer = self._app.using(inner)  # type: ignore[attr-defined]
            return writer.spawn(task, *args, **kwargs)

        return await run_in(self._session, with_handled(call))

    def info(self, task_id: str | UUID) -> FullTaskInfo:
        """Do what `app.info` does, in this transaction.

        The call sees what the transaction has changed, so it also finds a task that the transaction has just
        spawned. It takes no lock.
        """
        task_id = check_name(check_task_id(task_id), "task_id")
        return self._write(ReadOnly(query=partial(full_info, task_id=task_id)))  # type: ignore[no-any-return]

    def emit(self, event: str, payload: Any = None) -> bool:
        """Do what `app.emit` does, in this transaction."""
        check_unreserved_name(event, "an event's name")
        text, classes = encode_payload(payload, f"the payload of event {event!r}")

        def operation(tx: StoreTransaction) -> bool:
            emission = events.emit(tx, event, text, None, classes)
            # Without an open transaction, later claims wake the rest.
            while emission.more and not self._is_own:
                emission = events.finish_wake(tx, event)
            return emission.first

        is_first = bool(self._once("emit", event, operation))
        store_override.note_write()
        return is_first

    emit.__dura_returns__ = bool | None  # type: ignore[attr-defined]  # Stores have None for steps that called it.

    def send(
        self, task: str | UUID | Handle[Any], message: Any, *, topic: str = "default", key: str | None = None
    ) -> bool:
        """Do what `handle.send` does, in this transaction. `task` is the receiver's handle or id."""
        run = run_in_context() if self._parent is None else self._parent[0]
        new = send_message.new_message(run, _id_of(task), message, topic, key)
        sending = send_message.Sending(type(message), isinstance(task, Handle) and task._by_position)  # noqa: SLF001
        if self._parent is not None:
            run = None  # The message is committed with the step's outcome.
        write = self._write_for(run) if run is not None and run.definition.is_in(self._app.engine) else None
        is_sent = send_message.send_now(
            run, new, sending, lambda each: self._write(partial(send, new=each)), write, self._app.engine
        )
        store_override.note_write()
        return is_sent

    def answer(
        self,
        task: str | UUID | Handle[Any],
        answer: Any,
        *,
        question: str | OpenQuestion | None = None,
        by: str | None = None,
        allow: str | Iterable[str] = (),
    ) -> None:
        """Do what `app.answer` does, in this transaction."""
        task_id, actor = _id_of(task), actor_of(by, None)
        step, seen = (
            (question.step, question.event_name) if isinstance(question, OpenQuestion) else (question, None)
        )
        check_optional_name(step, "step")
        text, classes = encode_payload(answer, "the answer")
        payload, steps = decode(text), check_allowed_steps(allow)

        def operation(tx: StoreTransaction) -> None:
            questions.answer(tx, task_id, step, payload, actor, seen, classes, steps)

        self._once("answer", task_id if step is None else f"{task_id} {step}", operation)
        store_override.note_write()

    def cancel(self, task: str | UUID | Handle[Any], *, children: bool = True) -> None:
        """Do what `handle.cancel` does, in this transaction. `task` is the task's handle or id."""
        task_id, actor = _id_of(task), actor_of(None, None)

        def operation(tx: StoreTransaction) -> None:
            cancelling.cancel(tx, task_id, Seen(), actor, undo=True, children=children)

        self._once("cancel", task_id, operation)
        store_override.note_write()

    def add_schedule[**P](
        self,
        name: str,
        when: Cron | Every | Duration,
        task: Task[..., P, Any],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> None:
        """Do what `app.add_schedule` does, in this transaction."""
        add = self._app._adding(name, when, task, args, kwargs)  # noqa: SLF001

        def operation(tx: StoreTransaction) -> None:
            add(tx)

        self._once("add_schedule", name, operation)

    def remove_schedule(self, name: str) -> bool:
        """Do what `app.remove_schedule` does, in this transaction."""
        self._app._added_name(name)  # noqa: SLF001
        return bool(self._once("remove_schedule", name, partial(schedules.remove, name=name)))

    def _write_for(self, run: Execution) -> Write | None:  # noqa: ARG002
        """Return how `run` writes in this transaction, or None if that is the block which its function has open."""
        return self._write

    def _once(self, kind: str, target: str, operation: Callable[[StoreTransaction], Any]) -> Any:
        """Execute a write operation. Between the steps of a task, record it so that a replay does not repeat it."""
        if in_function.get() is None or (run := once_only_writes.writing_run(self._app)) is None:
            return self._write(operation)
        return once_only_writes.write_once(
            run, kind, target, operation, None if self._is_own else self._write
        )


def _id_of(task: str | UUID | Handle[Any]) -> str:
    return task.task_id if isinstance(task, Handle) else check_task_id(task)


def _refuse_unawaited(_: object) -> None:
    raise InvalidValue(
        "an async session has to be awaited. Write `await app.using(session).aspawn(...)`, or for other calls "
        "`await session.run_sync(lambda inner: app.using(inner).emit(...))`."
    )


class Transaction(Writer):
    """An open transaction on the store's database, which you get from `app.transaction()` or `ctx.transaction`.

    Workers see its changes when it is committed. Its calls raise `TransactionError` after it has ended, and
    on any other thread than the one that opened it.
    """

    def __init__(
        self, app: Application, tx: StoreTransaction, parent: tuple[Execution, str] | None = None
    ) -> None:
        super().__init__(app, self._join)
        self._database = (app.engine if parent is None else parent[0].engine).database
        self._tx = tx
        self._parent = parent
        self._block: Block | None = None
        """Set if a task's function has opened the transaction between its steps."""

    def execute(self, sql: str, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> list[tuple[Any, ...]]:
        """Execute one SQL statement on your own tables.

        Foreign keys are enforced, and errors are raised as `sqlite3` or psycopg raises them. `COMMIT` and
        `ROLLBACK` are refused, but savepoints are allowed.

        On PostgreSQL, these rules apply in addition:

        - The statement is in PostgreSQL's SQL, and rows and adapters are those of psycopg. For example, wrap
          a dict in `Jsonb` to pass it as a parameter.
        - After a statement has failed, the transaction can continue only from a savepoint.
        - Use one kind of placeholder in each statement: `?` or `%s` with a sequence, or `:name` or `%(name)s`
          with a mapping. With `%s` and `%(name)s`, write a percent sign as `%%`.
        - PostgreSQL's own syntax uses `?` and `:` too. In `tags ? ?`, dura takes the first `?` as the
          operator and the second as a placeholder. It takes `items[:n]` as a slice, unless you pass a
          parameter that is called `n`.

        Args:
            sql: The statement.
            parameters: The values for its placeholders, as a sequence or a mapping.

        Returns:
            The statement's rows. To get the id of a new row, use `RETURNING`.

        Raises:
            TransactionError: The transaction has ended, or the statement would end it.
        """
        check_text(sql, "sql")
        if is_server(self._database.path):  # PostgreSQL's comments can nest, so `_COMMENT` will not do.
            beginning = " ".join(islice((token.text for token in tokens(sql) if token.text != ";"), 3))
        else:
            beginning = _COMMENT.sub(" ", sql)
        beginning = beginning.lstrip("; \t\r\n").upper()
        self._database.require_open(self._tx, to_roll_back=beginning.startswith("ROLLBACK"))
        if _ENDS_TRANSACTION.match(beginning):
            raise TransactionError(
                "an SQL statement must not end this transaction. To commit, let the block or function end "
                "normally; to roll back, raise an exception."
            )
        execute, block = self._tx.execute_for_application, self._block
        if block is None:
            return execute(sql, parameters)
        # A rollback to a savepoint must also forget the block's calls since then. Keep their count in a
        # database setting, the "mark", which the rollback restores, so that savepoint names need no parsing.
        if beginning.startswith("SAVEPOINT"):
            execute(f"{self._tx.set_mark} = {len(block.calls)}", ())
        rows = execute(sql, parameters)
        if beginning.startswith("ROLLBACK"):
            block.take_back(int(execute(self._tx.show_mark, ())[0][0]))
        return rows

    def _write_for(self, run: Execution) -> Write | None:
        self._database.require_open(self._tx)
        return None if self._block is not None and run.spawns.block() is self._block else self._write

    def _join[R](self, operation: Callable[[StoreTransaction], R]) -> R:
        self._database.require_open(self._tx)
        return self._database.write(operation)


@contextmanager
def begin(app: Application) -> Iterator[Transaction]:
    """Implement `app.transaction()`: open a transaction, or a savepoint inside a `ctx.transaction` step."""
    database, outer = app.engine.database, _of_step.get()
    if outer is not None and outer._database is database and database.in_transaction():  # noqa: SLF001
        with _savepoint(outer):
            yield Transaction(app, outer._tx)  # noqa: SLF001
        return
    run, block = run_in_context(), None
    if (
        run is not None
        and run.caller.step() is None
        and database is run.database
        and not run.caller.is_in_fork()
    ):
        block = Block(run, database)
    with database.transaction() if block is None else block.open() as tx:
        transaction = Transaction(app, tx)
        transaction._block = block  # noqa: SLF001
        yield transaction
    store_override.note_write()


@contextmanager
def _savepoint(outer: Transaction) -> Iterator[None]:
    outer.execute("SAVEPOINT dura_block")
    try:
        yield
        outer.execute("RELEASE dura_block")
    except BaseException:
        with suppress(TransactionError):  # The error may have ended the whole transaction.
            outer.execute("ROLLBACK TO dura_block")
            outer.execute("RELEASE dura_block")
        raise


def as_step(run: Execution, step: StepCall) -> StepCall:
    """Return a copy of `step` whose function runs in a transaction, for `ctx.transaction`.

    The new function stores the step's result in that transaction, and returns it as `Stored`.
    """
    if returns_coroutine(step.fn) or step.timeout is not None:
        raise InvalidValue(
            f"step {step.name!r} is a transaction, so it cannot be async or have a timeout: it holds the "
            "write lock until its function returns. Move slow work into a separate step before the "
            "transaction."
        )
    if step.is_once:
        raise InvalidValue(
            f"step {step.name!r} is a transaction, whose changes already happen exactly once, so remove "
            "once=True. If it calls an external service, move that call into a separate step."
        )
    return replace(step, fn=partial(_in_transaction, run, step), is_transaction=True)


def _in_transaction(run: Execution, step: StepCall, /, *args: Any, **kwargs: Any) -> Stored:
    def call(tx: StoreTransaction) -> tuple[Stored, Sequence[str]]:
        transaction = Transaction(run.definition.app, tx, (run, step.name))
        with _of_step.set(transaction):
            result = dump_result(step.codec, step.fn(transaction, *args, **kwargs), step.name)
        outcome = Stored(encode(result, f"the result of step {step.name!r} of task {run.task_id}"))
        return outcome, transaction._children  # noqa: SLF001

    return run.steps.save_with_changes(step, call)
