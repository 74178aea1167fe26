"""The context of async functions: the calls of `Context`, awaited."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Sequence
from contextlib import suppress
from contextvars import copy_context
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Concatenate, NoReturn, ParamSpec, TypeVar, overload

from dura.app.async_run import AsyncRun, in_step, without_exit
from dura.app.base_context import (
    BaseContext,
    event_value,
    is_answer,
    new_params,
    poll_options,
    spawning,
)
from dura.app.questions import NO_DEFAULT, Question, new_question, read_answer
from dura.app.run import Stop
from dura.app.steps import Duration, Step, failure_in, seconds_of, timeout_of
from dura.checks import check_unreserved_name
from dura.codec import decode
from dura.errors import StepTimeout, Unfit
from dura.store.events import SLEEP_EVENT
from dura.store.outcomes import POLL_EVENT, Stored
from dura.values import Codec, codec_of, returns

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from dura.app.children import Outcomes
    from dura.app.handle import Handle
    from dura.app.task import Task
    from dura.app.transactions import Transaction

P = ParamSpec("P")
F = ParamSpec("F")
R = TypeVar("R")
T = TypeVar("T")
D = TypeVar("D")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")


class _Done:
    """What `on_failure` returns: it may be awaited, but need not be."""

    def __await__(self) -> Generator[None, None, None]:
        return
        yield


class AsyncContext(BaseContext):
    """What an async function of a task is given. See `Context`, whose calls have the same names and arguments.

    Several steps can run at the same time, for example with `asyncio.gather`. When no step is in progress and something waits, the task is
    parked. Other code that it awaits at that moment is interrupted, and starts again when the task continues. So put slow calls into steps.
    `asyncio.timeout` cannot end a wait, since the task is parked: pass `timeout=` to the call.
    """

    __slots__ = ()

    @property
    def _loop(self) -> AsyncRun:
        loop: AsyncRun = self._run.loop
        return loop

    def scope(self, name: str) -> AsyncContext:
        """The same context, whose steps have `name/` in front of their names: for helpers and the items of a loop."""
        return AsyncContext(self._run, f"{self._name(name, 'the name of a scope')}/")

    def on_failure(
        self, name: str, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> Awaitable[None]:
        """Call a function, async or not, if the task fails or is cancelled. This call need not be awaited."""
        self._loop.refuse_in_step(name, "step")
        with suppress(Stop):  # The next call that is awaited ends the run.
            self._register(name, fn, args, kwargs)
        return _Done()

    @overload
    async def step(
        self, step: str | Step, fn: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def step(self, step: str | Step, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    async def step(self, step: str | Step, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function once, and store what it returns. An ordinary function runs on a thread, so it may block.

        Args:
            step: The step's name, unique within the task, or a `Step` with options.
            fn: The function.
            args: Its arguments.
            kwargs: Its arguments by name.

        Raises:
            StepFailed: All attempts of the function have failed, or it raised `GiveUp`.
        """
        run, loop = self._run, self._loop
        options, name, was, codec = self._read_step(step, fn)
        async with loop.calling(name):
            stored = await loop.find(name, was) or await self._attempt(options, name, codec, fn, args, kwargs)
            assert stored is not None
            if (failure := failure_in(name, stored)) is not None:
                raise failure
            try:
                return codec.load(decode(stored.value))
            except Unfit as error:
                loop.unfit = error
                raise run.stop() from error

    async def transaction(
        self,
        step: str | Step,
        fn: Callable[Concatenate[Transaction, P], R],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R:
        """A step whose changes are committed with its result. The function is an ordinary one, and runs on a thread."""
        from dura.app.transactions import as_step

        options, name, _, codec = self._read_step(step, fn)
        return await self.step(step, as_step(self._run, options, name, codec, fn), *args, **kwargs)

    async def _attempt(
        self,
        options: Step | None,
        name: str,
        codec: Codec,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        asked_at: str | None = None,
    ) -> Stored | None:
        """Call the function and store its result.

        `asked_at`: when it was asked last, for a function that is asked again and again. Returns None if it has no answer yet.
        """
        run, loop = self._run, self._loop
        timeout = None if options is None else timeout_of(options.timeout)
        reset = in_step.set(True)
        try:
            result, cancelled = await _called(name, timeout, fn, args, kwargs)
            stored: Stored | None = None
            if isinstance(result, Stored):  # By the step's own transaction.
                stored = result
            elif asked_at is None or is_answer(result):
                stored = await loop.call(run.keep, name, codec.dump(result, name))
        except Exception as error:
            raise await loop.call(run.step_failed, options, name, error, asked_at or "") from error
        finally:
            in_step.reset(reset)
        if cancelled is not None:
            raise cancelled
        return stored

    async def sleep(self, name: str, duration: Duration) -> None:
        """Let the task sleep, for any time, without occupying a worker. The end is set when the task first gets here."""
        full = self._name(name)
        await self._loop.wait(full, "sleep", SLEEP_EVENT, seconds_of(duration, "duration"))

    @overload
    async def wait_for_event(self, event: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    async def wait_for_event(
        self, event: str, kind: TypeForm[T], *, timeout: Duration | None = None
    ) -> T: ...
    @overload
    async def wait_for_event(
        self, event: str, kind: TypeForm[T], *, timeout: Duration, default: D
    ) -> T | D: ...
    async def wait_for_event(
        self, event: str, kind: Any = Any, *, timeout: Duration | None = None, default: Any = NO_DEFAULT
    ) -> Any:
        """Wait for an event without occupying a worker. See `Context.wait_for_event`.

        Raises:
            EventTimeout: It did not come in time, and there is no default.
        """
        codec = codec_of(kind)
        name = self._name(check_unreserved_name(event, "an event's name"))
        stored = await self._loop.wait(name, "event", event, timeout_of(timeout))
        return event_value(name, stored, default, codec.load)

    @overload
    async def ask(
        self,
        name: str,
        question: str,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
    ) -> bool: ...
    @overload
    async def ask(
        self,
        name: str,
        question: str,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration,
        default: D,
    ) -> bool | D: ...
    @overload
    async def ask(
        self,
        name: str,
        question: str,
        kind: TypeForm[T],
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
    ) -> T: ...
    @overload
    async def ask(
        self,
        name: str,
        question: str,
        kind: TypeForm[T],
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration,
        default: D,
    ) -> T | D: ...
    async def ask(
        self,
        name: str,
        question: str,
        kind: Any = bool,
        *,
        details: Any = None,
        to: str | None = None,
        timeout: Duration | None = None,
        default: Any = NO_DEFAULT,
    ) -> Any:
        """Ask people a question, and wait for the answer without occupying a worker. See `Context.ask`.

        Raises:
            EventTimeout: Nobody has answered in time, and there is no default.
        """
        full = self._name(name)
        event, asked = new_question(full, question, kind, details, to)
        stored = await self._loop.wait(full, "question", event, timeout_of(timeout), question=asked)
        return event_value(full, stored, default, lambda value: read_answer(value, kind))

    async def ask_all(self, *questions: Question, timeout: Duration | None = None) -> list[Any]:
        """Ask several questions at once, and wait for all answers. See `Context.ask_all`.

        Raises:
            EventTimeout: One was not answered in time, and has no default.
        """
        seconds = timeout_of(timeout)
        waits = [
            self._loop.wait(
                step, "question", event, seconds, question=asked, together=self._name(questions[0].name)
            )
            for step, event, asked in self._new_questions(questions)
        ]
        return self._answers(questions, await asyncio.gather(*waits))

    async def poll(
        self,
        name: str,
        fn: Callable[..., Any],
        /,
        *args: Any,
        every: Duration,
        timeout: Duration | None = None,
        default: Any = NO_DEFAULT,
    ) -> Any:
        """Call a function, async or not, until it returns something else than None or False, and store that. See `Context.poll`.

        Raises:
            EventTimeout: The time is over, and there is no default.
            StepFailed: All attempts of the function have failed, or it raised `GiveUp`.
        """
        run, loop, full, codec = self._run, self._loop, self._name(name), returns(fn)
        how = poll_options(every, timeout)
        again, asked_at = False, ""
        while True:
            async with loop.calling(full, "step", again=again):
                stored = await loop.find(full)
                if stored is None:
                    asked_at, next_at = await loop.call(run.store.last_poll, full)
                    if run.engine.database.now() >= next_at:
                        stored = await self._attempt(None, full, codec, fn, args, {}, asked_at)
                        asked_at = run.engine.database.now()
            if stored is None:
                waited = await loop.wait(full, "step", POLL_EVENT, again=True, **how, polled_at=asked_at)
                stored = None if waited.value is not None else waited
            if stored is not None:
                if (failure := failure_in(full, stored)) is not None:
                    raise failure
                return event_value(full, stored, default, codec.load)
            again = True

    async def restart(self, *args: Any, **kwargs: Any) -> NoReturn:
        """Begin the task anew, with these arguments; without any, with the same as before. See `Context.restart`."""
        run, params = self._run, new_params(self._run, args, kwargs)
        if run.replaying:
            raise Stop  # The task is to be undone, not to begin anew.
        await self._loop.end_with("restart", lambda: run.store.restart(*params))

    async def map(self, name: str, task: Task[F, [T], R], items: Iterable[T]) -> Sequence[R]:
        """Spawn a task for each item, and wait for all of them without occupying a worker. See `Context.map`.

        Raises:
            TaskFailed: A task has failed or was cancelled. The others have ended too.
        """
        return (await self.try_map(name, task, items)).all(name)

    async def try_map(self, name: str, task: Task[F, [T], R], items: Iterable[T]) -> Outcomes[R]:
        """`map`, which returns failures beside the results instead of raising one."""
        from dura.app.children import outcomes_of, result_step, spawn_group

        run, loop, step = self._run, self._loop, self._name(name)
        async with loop.calling(step):
            stored = await loop.find(step)
            try:
                group = await loop.call(spawn_group, run, step, task, items, stored)
            except Unfit as error:
                loop.unfit = error
                raise run.stop() from error
        end = await loop.wait(result_step(step), "step", group.event, None)
        return await loop.call(outcomes_of, run, task, group, end)  # type: ignore[no-any-return]

    @overload
    async def gather(self, first: Handle[A], second: Handle[B], /) -> tuple[A, B]: ...
    @overload
    async def gather(self, first: Handle[A], second: Handle[B], third: Handle[C], /) -> tuple[A, B, C]: ...
    @overload
    async def gather(self, *handles: Handle[R]) -> tuple[R, ...]: ...
    async def gather(self, *handles: Handle[Any]) -> tuple[Any, ...]:
        """Wait for several tasks, also of different kinds. Returns their results in the same order. See `Context.gather`.

        Raises:
            TaskFailed: One of them has failed or was cancelled. The others have ended too.
        """
        run, loop = self._run, self._loop
        events = dict(handle.awaited(run) for handle in handles)
        waits = [
            loop.wait(step, "step", event, None, again=True, together=handles[0].task_id)
            for step, event in events.items()
        ]
        ends = dict(zip(events, await asyncio.gather(*waits), strict=True))
        steps = [handle.awaited(run)[0] for handle in handles]
        return tuple(
            handle.read_in(run, step, ends[step], None) for handle, step in zip(handles, steps, strict=True)
        )

    async def spawn(self, task: Task[F, P, R], /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Spawn another task, once. The same as `await task.aspawn(...)` in a task, but within this scope."""
        with spawning(self._run, self._prefix):
            return await task.aspawn(*args, **kwargs)


def is_async(fn: Callable[..., Any]) -> bool:
    """Whether a call of the function has to be awaited."""
    fn = getattr(fn, "func", fn)  # of a functools.partial
    return iscoroutinefunction(fn) or iscoroutinefunction(type(fn).__call__)


async def _called(
    name: str, timeout: float | None, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[Any, asyncio.CancelledError | None]:
    """Call a function: an async one here, another one on a thread.

    Returns:
        What it returns, and the cancellation that has come while a thread was executing it: nothing can interrupt that, so the result
        must be kept. Async code is interrupted at once.

    Raises:
        StepTimeout: It has taken too long. What a thread does after that is ignored.
    """
    give_up = None if timeout is None else time.monotonic() + timeout
    late, cancelled = f"step {name!r} took longer than its timeout of {timeout} s", None
    if is_async(fn):
        result = fn(*args, **kwargs)
    else:
        work = _on_thread(fn, args, kwargs)
        while not work.done():
            left = None if give_up is None else give_up - time.monotonic()
            if left is not None and left <= 0:
                raise StepTimeout(late)
            try:
                await asyncio.wait({work}, timeout=left)
            except asyncio.CancelledError as error:
                cancelled = error
        result = work.result()
        if not isinstance(result, Awaitable):
            return result, cancelled
    limit = asyncio.timeout(None if give_up is None else give_up - time.monotonic())
    try:
        async with limit:
            return await without_exit(result), cancelled
    except TimeoutError:
        if limit.expired():
            raise StepTimeout(late) from None
        raise


def _on_thread(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> asyncio.Future[Any]:
    """Call a function on a thread of its own, which does not keep the process from ending if it hangs."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()
    context = copy_context()

    def finish(set_outcome: Callable[[Any], None], outcome: Any) -> None:
        if not future.done():
            set_outcome(outcome)
        elif isinstance(outcome, Coroutine):
            outcome.close()  # It comes too late.

    def work() -> None:
        try:
            outcome = future.set_result, context.run(fn, *args, **kwargs)
        except BaseException as error:  # noqa: BLE001 - it is raised where the result is awaited
            if isinstance(error, StopIteration) or not isinstance(error, Exception | Stop):
                # The event loop does not take it, or would end.
                error = RuntimeError(f"it raised {error!r}")
            outcome = future.set_exception, error
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(finish, *outcome)

    threading.Thread(target=work, name="dura-step", daemon=True).start()
    return future
