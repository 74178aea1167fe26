"""Hooks: code of the application that runs around spawns, runs and steps, after a task has ended, and around a pool's event loop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, unwrap
from typing import Any, Final, Self

from dura.app.metadata import meta_in, stored_meta
from dura.app.origin import Origin, origin_of
from dura.current import is_dry_run
from dura.errors import InvalidValue, shown
from dura.log import logger_of
from dura.records import FullTaskInfo
from dura.store.lifecycle.new_task import NewTask

logger = logger_of("dura.app")

_METHODS: Final = ("spawning", "running", "stepping", "ended", "serving")


@dataclass(kw_only=True, slots=True)
class Spawning:
    """A spawn, as its hooks see it."""

    name: str
    queue: str
    count: int
    """How many tasks it spawns; more than one for a `map`."""
    meta: dict[str, str]
    """What the tasks get. A hook may change it before the spawn."""
    task_id: str | None = None
    """After the spawn. None for a `map`, and for a spawn of a changed function that is matched with earlier ones later."""


@dataclass(frozen=True, kw_only=True, slots=True)
class StepInfo:
    """A call of a step's function."""

    name: str
    """With its scope."""
    attempt: int
    """From 1. Neither a crash nor `RetryAfter` raises it."""
    attempts: int
    """How many the step has."""

    @property
    def is_last(self) -> bool:
        """Whether the step fails for good if this call fails."""
        return self.attempt >= self.attempts


class Hooks:
    """What `app.hook` takes: an object with some of these methods. It need not derive from this class.

    The first three return context managers, or are generators that yield once. An exception before the `yield` is one of the spawn, the
    function or the step, so it costs an attempt. One after it is logged, and changes nothing. A hook sees the real exception of the
    function, and cannot swallow it. `ctx` is the task's `Context` or `AsyncContext`.
    """

    def spawning(self, spawn: Spawning, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Around a spawn by the application's code, but not around its replay."""
        return nullcontext()

    def running(self, ctx: Any, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Around each run of a task's function. A run that is parked or paused ends without an exception."""
        return nullcontext()

    def stepping(self, ctx: Any, step: StepInfo, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Around each call of a step's function, on its thread. A stored result has none."""
        return nullcontext()

    def ended(self, ctx: Any, info: FullTaskInfo, error: BaseException | None, /) -> None:
        """After the commit by which a worker has ended a task. A crash can lose this call.

        `error` is why it has failed. If that was in an earlier run, it is what the replay has raised, or else a `TaskFailed`.
        """

    def serving(self) -> AbstractAsyncContextManager[object]:
        """Around all async code of a pool's process, on its event loop: the place to open and close async clients.

        It is an `async def` that yields once. It opens before the first async run. If that
        fails, it costs the runs that wait for it an attempt, and the next run tries again.
        """
        return nullcontext()


class HookLists:
    """The hooks of an application, by their methods, the outermost first."""

    def __init__(self) -> None:
        self.spawning: tuple[Callable[..., Any], ...] = ()
        self.running: tuple[Callable[..., Any], ...] = ()
        self.stepping: tuple[Callable[..., Any], ...] = ()
        self.ended: tuple[Callable[..., Any], ...] = ()
        self.serving: tuple[Callable[..., Any], ...] = ()
        self.added: list[tuple[object, Origin]] = []

    def __bool__(self) -> bool:
        return bool(self.added)

    def add(self, hooks: object) -> None:
        """Add the methods of an object, unless it was added before. It replaces the object that the same line has added earlier."""
        found = {name: method for name in _METHODS if callable(method := getattr(hooks, name, None))}
        if isinstance(hooks, type) or not found:
            raise InvalidValue(
                f"a hook must be an object (not a class) with one of the methods {', '.join(_METHODS)}, not {shown(hooks)}"
            )
        if (serving := found.pop("serving", None)) is not None and not _is_hook("serving", serving):
            misfit = f"serving of {type(hooks).__name__} is no hook, since it is not an `async def` that yields once."
            if not found:
                raise InvalidValue(misfit)
            # Beside other hooks, it may be a method that the application has had since before this hook existed.
            if getattr(serving, "__func__", None) is not Hooks.serving:
                logger.warning("%s", misfit)
        for name, method in found.items():
            inner = getattr(method, "__wrapped__", method)
            if iscoroutinefunction(inner) or isasyncgenfunction(inner):
                raise InvalidValue(
                    f"the hook {name} must be an ordinary function, also for async tasks. Remove its `async`. "
                    "Open async clients in the hook serving."
                )
        if isgeneratorfunction(found.get("ended")):
            raise InvalidValue("the hook ended surrounds nothing, so it must not yield. Remove its `yield`.")
        if any(each is hooks for each, _ in self.added):
            return
        origin = origin_of(hooks, with_text=True)
        for index, (_, earlier) in enumerate(self.added):
            if origin.repeats_line(earlier):
                if origin.is_copy_of_script(earlier):
                    return
                self.added[index] = hooks, origin
                break
        else:
            self.added.append((hooks, origin))
        for name in _METHODS:
            methods = [getattr(each, name, None) for each, _ in self.added]
            calls = [
                contextmanager(method) if isgeneratorfunction(method) else method
                for method in methods
                if callable(method) and _is_hook(name, method)
            ]
            setattr(self, name, tuple(calls))


class Around:
    """The hooks that are open around one call. A context manager that closes them."""

    __slots__ = ("_open",)

    def __init__(self) -> None:
        self._open: list[AbstractContextManager[object]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._open:
            self.close(error)

    def open(self, hooks: Sequence[Callable[..., Any]], *args: object, may_fail: bool = True) -> None:
        """Enter hooks. Without `may_fail`, their exceptions are only logged."""
        for hook in () if hooks and is_dry_run() else hooks:
            try:
                if (manager := hook(*args)) is None:
                    continue
                if not isinstance(manager, AbstractContextManager):
                    raise InvalidValue(
                        f"the hook {getattr(hook, '__qualname__', shown(hook))} must yield once or return a context manager, "
                        f"not {type(manager).__name__}"
                    )
                manager.__enter__()
                self._open.append(manager)
            except Exception:
                if may_fail:
                    raise
                logger.exception("a hook has failed before the undo steps of a task, which run all the same")

    def close(self, error: BaseException | None) -> None:
        """Leave the hooks, the innermost first. They do not see what only stops a run, such as `Stop` or a cancellation."""
        seen: tuple[Any, Any, Any] = None, None, None
        if isinstance(error, Exception | SystemExit):
            seen = type(error), error, error.__traceback__
        while self._open:
            try:
                self._open.pop().__exit__(*seen)
            except BaseException as raised:
                if isinstance(raised, KeyboardInterrupt):
                    raise
                if raised is not error:
                    logger.exception(
                        "a hook has failed after the call that it surrounds, whose outcome stands"
                    )
            if seen[1] is not None:
                seen[1].__traceback__ = seen[2]  # Without the frames of the hook.


class AroundSpawn(Around):
    """The hooks around one spawn. `inherited` is the stored metadata of the task that spawns."""

    __slots__ = ("_hooks", "_inherited", "_spawn")

    def __init__(self, hooks: HookLists, inherited: str = "") -> None:
        super().__init__()
        self._hooks, self._inherited = hooks.spawning, inherited
        self._spawn: Spawning | None = None

    def begin(self, new: NewTask, count: int = 1) -> NewTask:
        """Enter the hooks. Returns the task with all of its metadata."""
        if not self._hooks and not self._inherited:
            return new
        inherited = meta_in(self._inherited)
        meta = inherited | meta_in(new.meta)
        self._spawn = Spawning(name=new.task_name, queue=new.queue, count=count, meta=meta)
        self.open(self._hooks, self._spawn)
        return new._replace(meta=stored_meta(self._spawn.meta, inherited))

    def spawned(self, task_id: str) -> None:
        """Tell the hooks the id of the task, if it is known."""
        if self._spawn is not None:
            self._spawn.task_id = task_id or None


def _is_hook(name: str, method: Callable[..., Any]) -> bool:
    """Whether a method of this name does anything as a hook."""
    is_inherited = getattr(method, "__func__", None) is getattr(Hooks, name)
    return not is_inherited and (name != "serving" or isasyncgenfunction(unwrap(method)))
