"""Runs a program as plain Python: once, with direct calls, and without a store.

This is the specification. It follows the manual, and takes only the classes of errors and `Step` from dura.
"""

import asyncio
import contextvars
import copy
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from dura import AlreadyAnswered, EventTimeout, GiveUp, RetryAfter, Step, StepFailed, TaskFailed
from simulations.against_plain_python.behaviour import Behaviour, store_text
from simulations.against_plain_python.vocabulary import (
    CANCELLATION,
    CAUGHT,
    Hopeless,
    Locals,
    World,
    has_any,
    is_all,
    leaves,
    load,
)

_FINAL: Final = (StepFailed, TaskFailed, GiveUp, Hopeless)
_NOT_RETRIED: Final = (*_FINAL, EventTimeout)
_DECISIONS: Final = (GiveUp, Hopeless, EventTimeout)
_REFUSED: Final = "__refused__"
"""The attribute of a `StepFailed` that says whether its step has failed on purpose."""


class _Cancelled(BaseException):
    """Unwinds the function of a cancelled task."""


def run_plain(source: str) -> Behaviour:
    app = _App()
    world = World(read_store=app.read, glitches=0)
    main = load(
        source,
        world,
        app=app,
        child=_Task(app, world.child),
        paging_child=_Task(app, world.paging_child),
        sleeper=_Sleeper(app),
        asker=None,
    )
    ctx = _AsyncContext(app, is_async=inspect.iscoroutinefunction(main))
    outcome = contextvars.Context().run(asyncio.run, _run(main, ctx))
    return Behaviour(
        outcome=outcome,
        effects=dict(world.effects),
        children=sorted(world.children),
        store=app.read(),
        stream=ctx.stream,
    )


async def _run(main: Callable[..., Any], ctx: _AsyncContext) -> str:
    asyncio.get_running_loop().set_task_factory(_new_asyncio_task)
    s, ctx.main = Locals(), asyncio.current_task()
    try:
        if ctx.is_async:
            await main(ctx, s)
        else:
            main(_Context(ctx), s)
        await ctx.begin_call()
    except (*CAUGHT, _Cancelled, BaseExceptionGroup) as error:  # Any other is a mistake in a template.
        outcome = "cancelled" if ctx.app.task_is_cancelled else f"failed with {_kind(error)}"
    else:
        return f"completed after seeing {s.seen}"
    await ctx.undo()
    return outcome


def _kind(error: BaseException) -> str:
    """`Rule.FAILURES_NAME_THEIR_ROOT`"""
    members = leaves(error)
    root = next((each for each in members if isinstance(each, _FINAL)), members[0])
    return root.kind if isinstance(root, StepFailed) else type(root).__name__


class _App:
    """The application. Its store is four variables."""

    def __init__(self) -> None:
        self.task_is_cancelled = False
        self.emitted = self.answered = self.sleeper_is_cancelled = False
        self.scheduled: object = None

    def read(self) -> str:
        return store_text(
            emitted=self.emitted,
            scheduled=self.scheduled,
            cancelled=self.sleeper_is_cancelled,
            answered=self.answered,
        )

    def stop_if_cancelled(self) -> None:
        """`Rule.CANCELLATION_IS_FINAL`"""
        if self.task_is_cancelled:
            raise _Cancelled

    def emit(self, event: str) -> bool:
        is_first, self.emitted = not self.emitted, True
        return is_first

    def add_schedule(self, name: str, when: str, task: _Task, what: object) -> None:
        self.scheduled = what

    def remove_schedule(self, name: str) -> bool:
        existed, self.scheduled = self.scheduled is not None, None
        return existed

    def answer(self, task: None, answer: bool) -> None:
        if self.answered:
            raise AlreadyAnswered("answered already", by="", at="")
        self.answered = True


@dataclass
class _Sleeper:
    app: _App

    def cancel(self) -> None:
        self.app.sleeper_is_cancelled = True

    async def acancel(self) -> None:
        self.cancel()


@dataclass
class _Handle:
    """A child, which has always ended."""

    value: object = None
    error: Exception | None = None

    def result(self) -> object:
        if self.error is not None:
            kind = type(self.error).__name__
            raise TaskFailed("failed", task_id="", kind=kind, message=str(self.error)) from self.error
        return _copy(self.value)

    def cancel(self) -> None:
        pass

    async def aresult(self) -> object:
        return self.result()

    async def acancel(self) -> None:
        pass


@dataclass
class _Task:
    app: _App
    function: Callable[[Any], Any]

    def spawn(self, what: object) -> _Handle:
        self.app.stop_if_cancelled()
        try:
            return _Handle(value=_finish(_complete(self.function(_copy(what)))))
        except Exception as error:  # noqa: BLE001
            return _Handle(error=error)

    async def aspawn(self, what: object) -> _Handle:
        return self.spawn(what)


@dataclass(eq=False)
class _CleanUp:
    """An undo step, or the step of `on_exit`, which is an undo step until it has run."""

    name: str
    call: Callable[[], object]
    variables: contextvars.Context
    is_exit: bool = False
    entered_in: BaseException | None = None
    """The exception that the function was handling when it entered the block."""
    put_off_by: BaseException | None = None
    put_off_in: asyncio.Task[Any] | None = None


class _AsyncContext:
    def __init__(self, app: _App, *, is_async: bool) -> None:
        self.app = app
        self.is_async = is_async
        self.stream: list[int] = []
        self.undo_steps: list[_CleanUp] = []
        self.put_off: list[_CleanUp] = []
        self.main: asyncio.Task[Any] | None = None

    async def step(self, step: Step, fn: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        await self.begin_call()
        return await _try_step(step, partial(fn, *args, **kwargs))

    async def sleep(self, name: str, seconds: float) -> None:
        await self.begin_call()

    async def wait_for_event(
        self, name: str, *, timeout: float | None = None, default: object = ...
    ) -> object:
        """No event that a program waits for is ever emitted."""
        await self.begin_call()
        if name.startswith(CANCELLATION):
            self.app.task_is_cancelled = True
            raise _Cancelled
        if timeout is None:
            await asyncio.Event().wait()
        if default is ...:
            raise EventTimeout(name)
        return default

    async def map(self, name: str, task: _Task, items: Iterable[object]) -> list[object]:
        await self.begin_call()
        handles = [task.spawn(item) for item in items]
        return [handle.result() for handle in handles]

    def publish(self, value: int) -> None:
        if not self.app.task_is_cancelled:  # `Rule.CANCELLATION_IS_FINAL`
            self.stream.append(value)

    def scope(self, name: str) -> _AsyncContext:
        return self

    def on_failure(self, name: str, fn: Callable[..., Any], *args: Any) -> _CleanUp:
        clean_up = _CleanUp(name, partial(fn, *args), contextvars.copy_context())
        if not (self.is_async and self.app.task_is_cancelled):  # `Rule.LATE_UNDO_STEPS`
            self.undo_steps.append(clean_up)
        return clean_up

    def on_exit(self, name: str, fn: Callable[..., Any], *args: Any) -> _ExitBlock:
        clean_up = self.on_failure(name, fn, *args)
        clean_up.is_exit, clean_up.entered_in = True, sys.exception()
        return _ExitBlock(self, clean_up)

    def would_ask(self, error: BaseException) -> bool:
        """Whether the task would wait for a person with this failure."""
        is_decision = any(isinstance(each, _DECISIONS) or vars(each).get(_REFUSED) for each in leaves(error))
        return not is_decision and not all(each.is_exit for each in self.undo_steps)

    async def begin_call(self) -> None:
        """Run the steps that were put off, if the function is done with their exceptions: `Rule.EXIT_STEPS_WAIT`."""
        self.app.stop_if_cancelled()
        for clean_up in list(self.put_off):
            caller, owner = asyncio.current_task(), clean_up.put_off_in
            goes_on = caller is owner or (caller is self.main and owner.done())
            is_in_handler = sys.exception() not in (None, clean_up.entered_in)
            if goes_on and not is_in_handler and set(leaves(clean_up.put_off_by)).isdisjoint(_handled()):
                self.put_off.remove(clean_up)
                await self.run_exit_step(clean_up)

    async def run_exit_step(self, clean_up: _CleanUp) -> None:
        self.undo_steps.remove(clean_up)
        await _try_step(Step(clean_up.name, discard_result=True), clean_up.call)

    async def undo(self) -> None:
        for clean_up in reversed(self.undo_steps):
            step = _try_step(Step(clean_up.name, discard_result=True), clean_up.call)
            await asyncio.create_task(step, context=clean_up.variables)


@dataclass
class _ExitBlock:
    ctx: _AsyncContext
    clean_up: _CleanUp

    async def __aenter__(self) -> None:
        if self.ctx.is_async or not self.ctx.app.task_is_cancelled:  # `Rule.LATE_UNDO_STEPS`
            await self.ctx.begin_call()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self.ctx.app.task_is_cancelled:
            return
        if error is None or (has_any(error, _NOT_RETRIED) and not self.ctx.would_ask(error)):
            await self.ctx.begin_call()
            await self.ctx.run_exit_step(self.clean_up)
        else:  # `Rule.EXIT_STEPS_WAIT`
            self.clean_up.put_off_by, self.clean_up.put_off_in = error, asyncio.current_task()
            self.ctx.put_off.append(self.clean_up)

    def __enter__(self) -> None:
        _finish(self.__aenter__())

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        _finish(self.__aexit__(kind, error, traceback))


@dataclass
class _Context:
    """The ordinary context: the same calls, which need not be awaited."""

    ctx: _AsyncContext

    def scope(self, name: str) -> _Context:
        return self

    def __getattr__(self, name: str) -> Callable[..., Any]:
        call = getattr(self.ctx, name)
        if inspect.iscoroutinefunction(call):
            return lambda *args, **kwargs: _finish(call(*args, **kwargs))
        return call


async def _try_step(step: Step, call: Callable[[], object]) -> object:
    """`Rule.STEPS_ARE_RETRIED`"""
    failures: list[BaseException] = []
    while len(failures) < step.attempts:
        try:
            result = await _complete(call())
        except BaseException as error:  # noqa: BLE001
            if not is_all(error, RetryAfter):
                failures.append(error)
            if has_any(error, (GiveUp, *step.give_up_on)):
                break
        else:
            return None if step.discard_result else _copy(result)
    failed = StepFailed(step.name, type(failures[-1]).__name__, str(failures[-1]))
    vars(failed)[_REFUSED] = has_any(failures[-1], (GiveUp, *step.give_up_on))
    raise failed from failures[-1]


async def _complete(result: object) -> object:
    """Do the work that a call has left in its result."""
    if inspect.isawaitable(result):
        return await result
    if inspect.isgenerator(result):  # `Rule.GENERATORS_ARE_CONSUMED`
        return list(result)
    if inspect.isasyncgen(result):
        return [item async for item in result]
    return result


def _finish(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """The result of a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("an ordinary program has waited for the event loop")


def _copy(value: object) -> object:
    """`Rule.VALUES_ARE_COPIES`"""
    return [_copy(item) for item in value] if isinstance(value, list) else copy.deepcopy(value)


_handled_by_parents: Final[contextvars.ContextVar[tuple[BaseException, ...]]] = contextvars.ContextVar(
    "handled_by_parents", default=()
)


def _new_asyncio_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    """Programs await an asyncio task where they create it, so what they handle there is handled while it runs."""
    if (variables := options.pop("context", None)) is None:  # An empty one is false.
        variables = contextvars.copy_context()
    variables.run(_handled_by_parents.set, _handled())
    return asyncio.Task(coroutine, loop=loop, context=variables, **options)


def _handled() -> tuple[BaseException, ...]:
    """The exceptions that the function is handling, and those that led to them."""
    found, error = _handled_by_parents.get(), sys.exception()
    while error is not None:
        found, error = (*found, *leaves(error)), error.__context__
    return found
