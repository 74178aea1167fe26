"""dura in a sandbox, behind the same methods as the model.

A crash or a stop first takes the claim away, so that the function can store nothing more while it unwinds.
"""

import contextvars
import itertools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import datetime, timedelta
from typing import Any, Final

from dura import Context, Dura, GiveUp, RetryStrategy, current_context
from dura.base.store_address import is_server
from dura.testing import Sandbox
from simulations.against_plain_queue.faults import Fault, WorkerGone
from support.stores.stores import own_connection

_LEASE: Final = timedelta(minutes=2)
_RETRY: Final = RetryStrategy(kind="fixed", base_seconds=1)
_READER: Final = "read_messages"


class DuraQueue:
    """An application for one trial. It shares the sandbox's store with earlier trials, and ignores their tasks."""

    def __init__(self, sandbox: Sandbox, *, repeat_spawns: bool, children_first: bool) -> None:
        settings = {} if repeat_spawns else {"repeat_spawns": False}
        self._app = Dura("jobs.db", attempts=5, retry=_RETRY, **settings)
        self._sandbox, self._engine = sandbox, self._app.engine
        self._child_priority = 1 if children_first else -1
        self._connection: Any = None
        [(self._last_earlier_row,)] = self._query("SELECT coalesce(max(rowid), 0) FROM tasks")

    def task(self, function: Callable[..., Any], **options: Any) -> Any:
        return self._app.task(name=function.__name__, **options)(function)

    def child(self, function: Callable[..., Any], **options: Any) -> Any:
        """Declare a task that runs either before its parent's retry, as with free workers, or after it."""
        return self.task(function, priority=self._child_priority, **options)

    def mailbox(self, handle: Callable[[Any], None], message_type: type) -> Callable[[Any], object]:
        """Start a task that handles messages for ever, and return the function that sends it one."""

        def read_messages(ctx: Context) -> None:
            for number in itertools.count():
                ctx.step(f"handle {number}", handle, ctx.receive(f"message {number}", message_type))

        return self.child(read_messages).spawn().send

    def transaction(self) -> AbstractContextManager[Any]:
        return self._app.transaction()

    @contextmanager
    def own_transaction(self) -> Iterator[Any]:
        """Open a transaction on a connection of the application."""
        address = self._engine.db_path
        on_server = is_server(address)
        # The sandbox accepts a connection to any database.
        self._connection = self._connection or own_connection(address if on_server else ":memory:")
        if not on_server:
            self._connection.execute("BEGIN")
        yield self._app.using(self._connection)
        self._connection.commit()

    def key(self, name: object) -> str:
        """A key that no earlier trial has used."""
        return f"{self._last_earlier_row} {name}"

    def now(self) -> datetime:
        return self._sandbox.now

    def interrupt(self, fault: Fault) -> None:
        if fault is Fault.EXCEPTION:
            raise ConnectionError("injected")
        if fault is Fault.REQUEUE:
            raise GiveUp("injected")
        # In an empty context, the engine does not take the calls for those of the task.
        take_claim = self._expire_lease if fault is Fault.CRASH else self._give_back
        contextvars.Context().run(take_claim, current_context().task_id)
        raise WorkerGone

    def work(self) -> None:
        """Run tasks, and let all their delays and backoffs pass."""
        self._sandbox.advance(minutes=20)

    def requeue(self, name: str) -> None:
        """Requeue the failed tasks of a name, as `dura requeue` does."""
        for task_id, task_name, state in self._incomplete():
            if (task_name, state) == (name, "failed"):
                self._engine.requeue_children(task_id)
                self._engine.requeue_task(task_id)

    def incomplete(self) -> list[tuple[str, str]]:
        """The name and the state of each task that has not completed, apart from readers that wait."""
        found = [(name, state) for _, name, state in self._incomplete()]
        return [each for each in found if each != (_READER, "sleeping")]

    def close(self) -> None:
        """End the unfinished tasks, which would otherwise run in the next trial."""
        if self._connection:
            self._connection.close()
        for task_id, _, _ in self._incomplete():
            self._engine.cancel_task(task_id, undo=False)

    def _expire_lease(self, task_id: str) -> None:
        self._sandbox.now += _LEASE + timedelta(seconds=1)
        # A claim first takes back the runs whose leases have expired.
        if claimed := self._engine.claim_task(worker_id="survivor"):
            self._engine.give_back_run(run_id=claimed.run_id, claim_token=claimed.claim_token)
        assert self._engine.get_task(task_id).state != "running"

    def _give_back(self, task_id: str) -> None:
        [(run_id,)] = self._query("SELECT last_attempt_run FROM tasks WHERE task_id = ?", task_id)
        self._engine.give_back_run(run_id=run_id)

    def _incomplete(self) -> list[Any]:
        return self._query(
            "SELECT task_id, task_name, state FROM tasks WHERE rowid > ? AND state <> 'completed' ORDER BY rowid",
            self._last_earlier_row,
        )

    def _query(self, sql: str, *values: object) -> list[Any]:
        return self._engine.database.read(lambda connection: connection.execute(sql, values).fetchall())
