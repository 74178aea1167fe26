"""A handle of a spawned task: its id, state and result."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, overload

from dura.app import messages
from dura.app.definition import Definition
from dura.app.endings import is_done
from dura.app.replay.causes import Missing
from dura.app.replay.placeholders import read_value
from dura.app.replay.spawns import Spawn
from dura.app.replay.state import SKIPPED
from dura.app.running.async_gathering import only_waits
from dura.app.running.attempt import attempt_in
from dura.app.running.reasons import failure_of
from dura.app.running.run import TaskRun, context_of_run, run_in_context
from dura.app.streams import Item, Reader
from dura.app.writes import write_once, writing_run
from dura.checks import timeout_of
from dura.engine.base import actor_of
from dura.errors import EventTimeout, InvalidRunState, TaskNotFound, TransactionError
from dura.log import logger_of
from dura.records import FullTaskInfo
from dura.records.outcomes import Stored, task_in
from dura.reserved import ENDED
from dura.states import TERMINAL
from dura.store.core.transaction import Transaction
from dura.store.lifecycle.lookup import task_end
from dura.store.operations import cancelling
from dura.store.operations.messages import NewMessage, send
from dura.store.operations.task_info import full_info
from dura.text.durations import Duration

if TYPE_CHECKING:
    from typing_extensions import TypeForm

R = TypeVar("R")
T = TypeVar("T")

logger = logger_of("dura.app")

_HINT_SECONDS: Final = 5.0
"""How long to wait for a task before it is logged that no worker has taken it."""


class Handle(Generic[R]):
    """A spawned task. It holds only the id, so it costs nothing to keep."""

    __slots__ = ("_decide", "_definition", "_step", "_task_id", "created")

    def __init__(
        self,
        definition: Definition,
        task_id: str,
        *,
        created: bool = True,
        step: str = "",
        decide: Callable[[], Spawn] | None = None,
    ) -> None:
        self._definition = definition
        self._step = step or task_id
        """The step that spawned it, if a task did."""
        self._task_id = task_id
        self._decide = decide
        """Finds the task of a spawn that is undecided (see `spawns`)."""
        self.created = created
        """False if there was a task with this key already."""

    @property
    def task_id(self) -> str:
        """The task's id."""
        if (decide := self._decide) is not None:
            spawn = decide()
            self._step, self._task_id, self._decide = spawn.step, spawn.task_id, None
        return self._task_id

    def __repr__(self) -> str:
        return f"<Handle {self._definition.name} {self.task_id}>"

    def result(self, timeout: Duration | None = None) -> R:
        """Wait for the task to end, and return what its function returned.

        Inside another task, that task is parked and needs no worker meanwhile.

        Args:
            timeout: How long to wait; by default without end.

        Raises:
            TaskFailed: It has failed or was cancelled.
            EventTimeout: It has not ended in time. It is a TimeoutError.
            StoreMoved: `dura copy` has moved the store, so the task will end at the new address.
        """
        seconds = timeout_of(timeout)
        run = run_in_context()
        if run is not None and self._belongs_to(run):
            return self._join(run, seconds)
        if self._definition.app.engine.database.in_transaction():
            raise TransactionError(
                f"no worker can run task {self.task_id} while this transaction is open. Wait for its result after the block."
            )
        self._wait(seconds)
        return self._outcome()

    @only_waits
    async def aresult(self, timeout: Duration | None = None) -> R:
        """`result`, for async code."""
        seconds = timeout_of(timeout)
        run = run_in_context()
        if run is not None and self._belongs_to(run):
            if run.loop is None:  # An ordinary task that has an event loop of its own.
                return self._join(run, seconds)
            name, event = self.awaited(run)
            stored = await run.loop.wait("result", run.wanted(name, event, seconds), again=True)
            return self.read_in(run, name, stored, seconds)
        import asyncio  # Takes long to load.

        ended = self._definition.app.endings.future(self.task_id)
        try:
            if (await asyncio.to_thread(self.status)) not in TERMINAL:
                done, _ = await asyncio.wait({asyncio.wrap_future(ended)}, timeout=seconds)
                if not done:
                    raise self._late(seconds)
                done.pop().result()
        finally:
            ended.cancel()
        return await asyncio.to_thread(self._outcome)

    def status(self) -> str:
        """The task's state: `pending`, `running`, `sleeping`, `completed`, `failed` or `cancelled`."""
        return self._definition.app.engine.get_task(self.task_id).state

    def info(self) -> FullTaskInfo:
        """The task's name, arguments, metadata, times and attempts, and its successor if a requeue has replaced it.

        Raises:
            TaskNotFound: It does not exist, or cleanup has removed it.
        """
        return self._definition.app.engine.database.read(partial(full_info, task_id=self.task_id))

    def cancel(self, *, children: bool = True) -> None:
        """Cancel the task, and its children unless `children` is False. If it has registered steps with `on_failure`, they run first."""
        app = self._definition.app
        if writer := app.joined():
            writer.cancel(self, children=children)
        elif (run := writing_run(app)) is None:
            app.engine.cancel_task(self.task_id, children=children)
        elif self._decide is None or not run.stopped:
            self._cancel_once(run, children=children)

    def _cancel_once(self, run: TaskRun, *, children: bool) -> None:
        task_id, by, more = self.task_id, actor_of(None, None), False

        def cancel(tx: Transaction) -> None:
            nonlocal more
            more = cancelling.cancel(tx, task_id, cancelling.Seen(), by, children=children)

        write_once(run, "cancel", task_id, cancel, None)
        while more:
            more = run.engine.database.write(cancelling.continue_cancelling)

    async def astatus(self) -> str:
        """`status`, for async code."""
        import asyncio

        return await asyncio.to_thread(self.status)

    async def ainfo(self) -> FullTaskInfo:
        """`info`, for async code."""
        import asyncio

        return await asyncio.to_thread(self.info)

    async def acancel(self, *, children: bool = True) -> None:
        """`cancel`, for async code."""
        import asyncio

        await asyncio.to_thread(self.cancel, children=children)

    def send(self, message: Any, *, topic: str = "default", key: str | None = None) -> bool:
        """Send the task a message, which it reads with `ctx.receive`. Inside another task it is sent once, like a spawn.

        Args:
            message: Any JSON value or dataclass, of up to 1,000,000 characters.
            topic: Which receives it is for.
            key: The task gets only one message with this key.

        Returns:
            False if it has had one with this key.

        Raises:
            ActionRefused: The task has ended, or has 10,000 unread messages.
            TaskNotFound: It does not exist.
        """
        run = run_in_context()
        new = messages.new_message(run, self.task_id, message, topic, key)
        if run is None and (writer := self._definition.app.joined()):
            return bool(writer.send(self, message, topic=topic, key=key))
        if run is None or not messages.is_step(run):
            return self._send(messages.keyed(run, new)) or key is None
        if run.loop is not None:
            raise InvalidRunState("in an async task, send with `await handle.asend(...)`")
        return messages.sent(self._send_as_step(run, new))  # type: ignore[no-any-return]

    async def asend(self, message: Any, *, topic: str = "default", key: str | None = None) -> bool:
        """`send`, for async code."""
        run = run_in_context()
        if run is None or not messages.is_step(run):
            import asyncio

            return await asyncio.to_thread(self.send, message, topic=topic, key=key)
        if run.loop is None:  # An ordinary task that has an event loop of its own.
            return self.send(message, topic=topic, key=key)
        new = messages.new_message(run, self.task_id, message, topic, key)
        return messages.sent(await self._send_as_step(run, new))  # type: ignore[no-any-return]

    def _send(self, new: NewMessage) -> bool:
        return self._definition.app.engine.database.write(partial(send, new=new))

    def _send_as_step(self, run: TaskRun, new: NewMessage) -> Any:
        name = messages.step_name(run, self._step, new.key)
        key = partial(run.store.key_of, name)
        return context_of_run.get().step(name, partial(messages.send_in_step, self._send, key), new)

    @overload
    def stream(
        self, *, stream: str = "default", after: int = 0, follow: bool = True, timeout: Duration | None = None
    ) -> Iterator[Item[Any]]: ...
    @overload
    def stream(
        self,
        kind: TypeForm[T],
        *,
        stream: str = "default",
        after: int = 0,
        follow: bool = True,
        timeout: Duration | None = None,
    ) -> Iterator[Item[T]]: ...
    def stream(
        self,
        kind: Any = Any,
        *,
        stream: str = "default",
        after: int = 0,
        follow: bool = True,
        timeout: Duration | None = None,
    ) -> Iterator[Item[Any]]:
        """Yield what the task publishes, until it has ended. An item whose `reset` is true withdraws earlier ones.

        Args:
            kind: The type of the values.
            stream: The stream's name.
            after: The `number` of the last item that the caller has.
            follow: False yields only what is there now.
            timeout: How long to wait for the next item; by default without end.

        Raises:
            EventTimeout: No item came in time.
            TaskNotFound: The task does not exist.
        """
        reader = Reader(
            self._definition.app,
            self.task_id,
            kind,
            stream=stream,
            after=after,
            follow=follow,
            timeout=timeout,
        )
        return iter(reader)

    @overload
    def astream(
        self, *, stream: str = "default", after: int = 0, follow: bool = True, timeout: Duration | None = None
    ) -> AsyncIterator[Item[Any]]: ...
    @overload
    def astream(
        self,
        kind: TypeForm[T],
        *,
        stream: str = "default",
        after: int = 0,
        follow: bool = True,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Item[T]]: ...
    def astream(
        self,
        kind: Any = Any,
        *,
        stream: str = "default",
        after: int = 0,
        follow: bool = True,
        timeout: Duration | None = None,
    ) -> AsyncIterator[Item[Any]]:
        """`stream`, for `async for`."""
        reader = Reader(
            self._definition.app,
            self.task_id,
            kind,
            stream=stream,
            after=after,
            follow=follow,
            timeout=timeout,
        )
        return reader.follow()

    def _belongs_to(self, run: TaskRun) -> bool:
        """Whether waiting for it is a step of the run. Inside a step, a task of another application is simply waited for."""
        if self._definition.app is run.definition.app:
            return True
        return attempt_in(run) is None and self._definition.is_in(run.engine)

    def awaited(self, run: TaskRun) -> tuple[str, str]:
        """The step and the event by which another task's run waits for its end."""
        event = f"{ENDED}{self.task_id}"
        return run.replay.waiting_again(f"result of {self._step}"), event

    def _join(self, run: TaskRun, seconds: float | None) -> R:
        if run.loop is not None:
            raise InvalidRunState("in an async task, wait with `await handle.aresult()`")
        name, event = self.awaited(run)
        run.begin(name, "result", again=True)
        return self.read_in(run, name, run.wait(name, event, seconds), seconds)

    def read_in(self, run: TaskRun, name: str, stored: Stored, seconds: float | None) -> R:
        """The result that a step of another task has waited for. After a timeout, the next call waits again."""
        if stored is SKIPPED:
            return run.placeholder(name)  # type: ignore[no-any-return]
        if stored.value is None:
            run.replay.note_timeout(name)
        return read_value(
            run.unfit_values, self._read, stored, seconds, run.missing(f"task {self._definition.name}")
        )

    def _wait(self, seconds: float | None) -> None:
        ended = self._definition.app.endings.future(self.task_id)
        try:
            if self.status() in TERMINAL:
                return
            hint = _HINT_SECONDS if seconds is None else min(_HINT_SECONDS, seconds)
            if is_done(ended, hint):
                return
            if hint != seconds:
                self._hint()
                if is_done(ended, None if seconds is None else seconds - hint):
                    return
            raise self._late(seconds)
        finally:
            ended.cancel()

    def _hint(self) -> None:
        if self.status() == "pending":
            logger.warning(
                "%s: no worker has taken task %s yet. Start some with `with app.workers():`, or `dura worker MODULE:APP`",
                *(self._definition.name, self.task_id),
            )

    def _late(self, seconds: float | None) -> EventTimeout:
        within = "in time" if seconds is None else f"within {seconds:g} s"
        return EventTimeout(f"task {self.task_id} ({self._definition.name}) has not ended {within}")

    def _outcome(self) -> R:
        return self._read(
            self._definition.app.engine.database.read(partial(task_end, task_id=self.task_id))[0], None
        )

    def _read(self, end: Stored | None, seconds: float | None, missing: Missing | None = None) -> R:
        """The result in a task's end, unless it has not ended in time."""
        if end is None or end.value is None:
            raise self._late(seconds)
        state, value = task_in(end)
        if state == "removed":
            raise TaskNotFound.of(self.task_id)
        if state == "completed":
            return self._definition.returns.load(value)  # type: ignore[no-any-return]
        raise failure_of(self._definition.name, self.task_id, state, value, missing=missing)
