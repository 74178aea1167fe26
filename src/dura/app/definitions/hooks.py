"""Hooks (middleware): application code that runs around spawns, runs, steps and a pool's event loop.

There is also a hook for the end of a task.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from dataclasses import field
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, unwrap
from typing import Any, Final, Self, cast

from dura.app.definitions import store_override
from dura.app.definitions.declaration_site import Origin
from dura.app.definitions.option_checks import meta_in, stored_meta
from dura.app.definitions.task_definition import HookLists
from dura.base.log import logger_of
from dura.base.runtime.context_managers import is_refused_traceback
from dura.base.runtime.lazy_dataclass import dataclass
from dura.errors import InvalidValue, shown
from dura.records import FullTaskInfo
from dura.store.claim_state.held_claim import is_dry_run
from dura.store.spawning.new_task import NewTask
from dura.values.stored_json import decode

logger = logger_of("dura.app")

_METHODS: Final = ("spawning", "running", "stepping", "ended", "serving")


@dataclass(kw_only=True)
class Spawning:
    """The description of a spawn that the hook `spawning` gets.

    Attributes:
        name: The name of the task that is spawned.
        queue: The task's queue.
        count: How many tasks are spawned. Only `ctx.map` and `ctx.try_map` spawn more than one.
        meta: The metadata that the tasks get. The hook may change this dict before its `yield`.
        task_id: The id of the new task, which is set after the `yield`. It stays None for a `map`. It also
            stays None if a changed function makes a spawn that dura has yet to match with its earlier spawns.
    """

    name: str
    queue: str
    count: int
    meta: dict[str, str]
    task_id: str | None = None
    # This is not a dataclass field, so that logging the object or its `asdict` reveals no arguments.
    _tasks = cast("Sequence[NewTask]", ())

    @property
    def arguments(self) -> list[dict[str, Any]]:
        """The arguments of each of the `count` tasks, by their parameters' names, as the JSON that is stored.

        Defaults are left out, and secrets are not hidden. Each access makes a copy, so a hook cannot change the
        arguments.
        """
        return [decode(each.params) for each in self._tasks]


@dataclass(frozen=True, kw_only=True, slots=True)
class StepInfo:
    """The description of one call of a step's function.

    Attributes:
        name: The step's name, with its scope.
        attempt: The number of the step's attempt, from 1. It stays the same when the step is called again
            after a crash or a `RetryAfter`, because neither uses up an attempt.
        attempts: How many attempts the step has in all.
        function_name: The name of the step's function, such as `send_mail` or `Mailer.send`. Unlike `name`,
            it holds no data, so it can name a span or a metric. A `partial` has the name of its function,
            another callable object has that of its class, and a lambda in `order` is `order.<lambda>`.
    """

    name: str
    attempt: int
    attempts: int
    function_name: str = field(default="", compare=False)

    @property
    def is_last(self) -> bool:
        """True if the step fails permanently when this call fails."""
        return self.attempt >= self.attempts


class Hooks:
    """Methods that run your own code before and after spawns, tasks and steps.

    `app.hook` takes any object that has some of these methods; the object need not derive from `Hooks`.
    `spawning`, `running` and `stepping` either return a context manager or are generators that yield once.
    These three and `ended` are ordinary functions, also for async tasks, where they must not block. Their
    parameter `ctx` is the task's `Context` or `AsyncContext`.

    A hook gets the exception of the task's function or of the step at its `yield`, and cannot swallow it. If
    the function only stops because the task is suspended for a wait or a pause, the hook gets no exception.

    If a hook fails after its `yield`, the error is logged, and nothing is repeated. If `running` or `serving`
    fails before its `yield` while a task is being undone, the undo steps run without that hook. `dura replay`
    calls no hooks.
    """

    def spawning(self, spawn: Spawning, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Wrap each call of `spawn` or `map` that your code makes.

        The hook is not called when a replay passes that spawn again. It is also not called for tasks that are
        spawned by a schedule, by an operator, or as a notification. If it fails before its `yield`, the task
        is not spawned.
        """
        return nullcontext()

    def running(self, ctx: Any, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Wrap each call of the task's function, including each replay.

        The hook also surrounds the task's undo steps. Context variables that it sets reach the function and
        its steps. They do not reach other tasks, or a later replay of the same task. If the hook fails before
        its `yield`, that uses up an attempt of the task.
        """
        return nullcontext()

    def stepping(self, ctx: Any, step: StepInfo, /) -> AbstractContextManager[object]:  # noqa: ARG002
        """Wrap each call of a step's function, on the thread that executes the step.

        The hook is not called when a step returns its stored result, or for a task without a context. If it
        fails before its `yield`, that uses up an attempt of the step.
        """
        return nullcontext()

    def ended(self, ctx: Any, info: FullTaskInfo, error: BaseException | None, /) -> None:
        """React to a task that has ended, once its outcome is committed. The undo steps have run by then.

        If a task misses its deadline while no worker has it, a pool that has its code calls the hook on
        another thread, and waits 3 seconds for that when it shuts down. Other tasks that end without a worker
        get no call, and a crash can lose the call. For a message that must arrive, use `app.on_failure`.

        A task can end twice, and the hook is called each time. That happens after a requeue. It also happens
        when a hung step finally returns and the task is then undone.

        Args:
            ctx: The task's context.
            info: What `handle.info()` returns.
            error: The exception that made the task fail, or None. After a task has failed, dura may replay
                it, for example to find its undo steps. In that case, this is the exception that the replay
                has raised, or a `TaskFailed` if the replay has raised none.
        """

    def serving(self) -> AbstractAsyncContextManager[object]:
        """Open resources before a pool's process runs its first async task, and close them when it shuts down.

        The hook runs on the process's event loop, so use it for async clients. It must be an `async def` that yields
        once. Context variables that it sets do not reach the tasks.

        dura opens the hook before the first async task starts, or before it runs the first coroutine that an
        ordinary task has returned. dura closes the hook when the pool has finished its work and shuts down.
        All `serving` hooks together have 3 seconds to close, and are then cancelled. Each process of a pool
        opens the hook for itself, except for a process that only supervises the others. A `Sandbox` opens the
        hook once, and closes it when the sandbox ends.

        If the hook fails before its `yield`, or takes more than 60 seconds to reach it, the pool leaves the
        tasks that need the hook to other pools. They lose no attempt, but their deadlines still apply. The pool
        goes on with ordinary tasks and undo steps, and tries the hook again after a pause that doubles from 1
        to 30 seconds. An ordinary task that has returned a coroutine is put back too, and its function is called
        again later. If the hook fails after its `yield` and the pool still runs, the next task opens it again.

        A `Sandbox` tries five times at once, and then at each `drain` and as its clock moves. Meanwhile,
        `handle.result()` raises `EventTimeout`, with a `PoolFailed` as its cause.
        """
        return nullcontext()


def add(lists: HookLists, hooks: object) -> None:
    """Register the hook methods of an object, unless the same object is already registered.

    If the module is executed again, the new object replaces the one that the same source line registered.
    """
    found = {name: method for name in _METHODS if callable(method := getattr(hooks, name, None))}
    if isinstance(hooks, type) or not found:
        raise InvalidValue(
            f"a hook must be an object (not a class) with one of the methods {', '.join(_METHODS)}, not "
            f"{shown(hooks)}"
        )
    serving = found.pop("serving", None)
    if serving is not None and _is_own("serving", serving) and not isasyncgenfunction(unwrap(serving)):
        raise InvalidValue(
            f"{type(hooks).__name__}.serving is not a valid hook: it must be an `async def` that "
            "yields once. If the method is not meant as a hook, rename it."
        )
    for name, method in found.items():
        inner = getattr(method, "__wrapped__", method)
        if iscoroutinefunction(inner) or isasyncgenfunction(inner):
            raise InvalidValue(
                f"the `{name}` hook must not be async, even for async tasks. Remove its `async`, and "
                "open async clients in the `serving` hook."
            )
    if isgeneratorfunction(found.get("ended")):
        raise InvalidValue(
            "the `ended` hook must not yield, because it does not wrap a call. Remove its `yield`."
        )
    if any(each is hooks for each, _ in lists.added):
        return
    origin = Origin(hooks, with_text=True)
    for index, (_, earlier) in enumerate(lists.added):
        if origin.repeats_line(earlier):
            if origin.is_copy_of_script(earlier):
                return
            lists.added[index] = hooks, origin
            break
    else:
        lists.added.append((hooks, origin))
    for name in _METHODS:
        methods = [getattr(each, name, None) for each, _ in lists.added]
        calls = [
            contextmanager(method) if isgeneratorfunction(method) else method
            for method in methods
            if callable(method) and _is_own(name, method)
        ]
        setattr(lists, name, tuple(calls))


class Around:
    """A context manager that holds the hooks entered around one call, and exits them at its end."""

    __slots__ = ("_open",)

    def __init__(self) -> None:
        self._open: list[AbstractContextManager[object]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._open:
            self.close(error)

    def open(self, hooks: Sequence[Callable[..., Any]], *args: object, may_fail: bool = True) -> None:
        """Call each hook with `args`, and enter the context manager that it returns. Dry runs skip all hooks.

        If `may_fail` is false, an exception from a hook is logged instead of raised.
        """
        for hook in () if hooks and is_dry_run() else hooks:
            try:
                if (manager := hook(*args)) is None:
                    continue
                if not isinstance(manager, AbstractContextManager):
                    raise InvalidValue(
                        f"the hook {getattr(hook, '__qualname__', shown(hook))} must yield once or return a "
                        "context manager, "
                        f"not {type(manager).__name__}"
                    )
                manager.__enter__()
                self._open.append(manager)
            except Exception:
                if may_fail:
                    raise
                logger.exception(
                    "a hook raised an exception before a task's undo steps; the undo steps still run"
                )

    def close(self, error: BaseException | None) -> None:
        """Exit the entered hooks, innermost first, passing them `error`.

        Exceptions that only interrupt a run, such as `Stop` or `CancelledError`, are not passed to the hooks.
        """
        seen: tuple[Any, Any, Any] = None, None, None
        if isinstance(error, Exception | SystemExit):
            seen = type(error), error, error.__traceback__
        while self._open:
            try:
                self._open.pop().__exit__(*seen)
            except BaseException as raised:
                if isinstance(raised, KeyboardInterrupt):
                    raise
                if raised is not error and not is_refused_traceback(raised):
                    logger.exception(
                        "a hook raised an exception after the call that it wraps; the outcome of that "
                        "call is not affected"
                    )
            if seen[1] is not None:
                # Drop the frames that the hook added. A frozen exception would refuse an assignment.
                BaseException.with_traceback(seen[1], seen[2])


class AroundSpawn(Around):
    """Runs the `spawning` hooks around one spawn. `inherited` is the parent task's metadata as JSON."""

    __slots__ = ("_hooks", "_inherited", "_spawn")

    def __init__(self, hooks: HookLists, inherited: str = "") -> None:
        super().__init__()
        self._hooks, self._inherited = hooks.spawning, inherited
        self._spawn: Spawning | None = None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # Every spawn passes here, so this is where a sandbox in immediate mode runs the new task: after the
        # hooks.
        if store_override.of_process:
            store_override.postponing(self.close, error)
            store_override.note_write()
        elif self._open:
            self.close(error)

    def begin(self, new: NewTask, group: Sequence[NewTask] = ()) -> NewTask:
        """Enter the `spawning` hooks, and return `new` with inherited metadata and the hooks' changes to it.

        For a `ctx.map`, `group` holds all of the new tasks.
        """
        if not self._hooks and not self._inherited:
            return new
        inherited = meta_in(self._inherited)
        meta = inherited | meta_in(new.meta)
        self._spawn = Spawning(name=new.task_name, queue=new.queue, count=len(group) or 1, meta=meta)
        self._spawn._tasks = group or (new,)  # noqa: SLF001
        self.open(self._hooks, self._spawn)
        return new._replace(meta=stored_meta(self._spawn.meta, inherited))

    def spawned(self, task_id: str) -> None:
        """Tell the hooks the id of the task, if it is known."""
        if self._spawn is not None:
            self._spawn.task_id = task_id or None


def _is_own(name: str, method: Callable[..., Any]) -> bool:
    """Whether `method` is the application's own, and not the no-op that it inherits from `Hooks`."""
    return getattr(method, "__func__", None) is not getattr(Hooks, name)


class ErrorTracker:
    """Base class of hooks whose `ended` is called early, when a failed task asks whether to run its undo steps.

    Other `ended` hooks are only called when the task ends, and the operator's answer may take days. The hook is
    not called again if the task later ends with that failure.
    """


def is_tracker(hook: object) -> bool:
    """Whether `hook` is an error tracker's own `ended` method, which may be called before the task has ended.

    An error tracker is a direct subclass of `ErrorTracker`, such as `Sentry`. If an application overrides the
    method, the override does not count, because it expects a task that has ended.
    """
    function = getattr(hook, "__func__", hook)
    return any(function is vars(tracker).get("ended") for tracker in ErrorTracker.__subclasses__())
