"""The names that generated programs use. They mean the same in plain Python and on dura."""

import asyncio
import contextlib
import functools
import warnings
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from dura import AlreadyAnswered, EventTimeout, GiveUp, RetryAfter, Step, StepFailed, TaskFailed

EVENT: Final = "opened"
SCHEDULE: Final = "daily"
CANCELLATION: Final = "cancellation "
"""The task is cancelled while it waits for an event whose name begins like this."""

USER: Final = ContextVar("user", default="nobody")


class Oops(Exception): ...  # noqa: N818


class Refused(GiveUp): ...


class Hopeless(Exception):  # noqa: N818
    """Steps and tasks have it in `give_up_on`."""


class Glitch(Exception):  # noqa: N818
    """A transient error between steps. It never happens in plain Python, and no program catches it."""


class HttpError(Exception):
    """Its constructor does not take its `args`, as in many libraries."""

    def __init__(self, url: str, *, status: int) -> None:
        super().__init__(f"the request to {url} failed")
        self.status = status


CAUGHT: Final = (StepFailed, TaskFailed, EventTimeout, GiveUp, Oops, Hopeless, HttpError, KeyError, OSError)
"""What programs raise between steps, apart from groups and glitches."""


@dataclass
class Cart:
    items: list[int]


@dataclass(frozen=True, kw_only=True)
class Effect:
    """Something for a step to do. It includes all that the function has seen when it asks for it."""

    branch: str
    name: str
    seen: tuple[str, ...]


class Locals:
    """The local variables of one call of a function, which programs know as `s`. Each replay gets new ones."""

    def __init__(self, branch: str = "") -> None:
        self.seen: list[str] = []
        self.box: list[Any] = []
        self.value: Any = []
        self._branch = branch
        self._uses: Counter[int] = Counter()

    def see(self, value: object) -> None:
        self.seen.append(show(value))

    def name(self, statement: int) -> str:
        """A new name, also if the statement is in a loop."""
        self._uses[statement] += 1
        return f"{self._branch}{statement}.{self._uses[statement]}"

    def step(self, statement: int) -> Step:
        return Step(self.name(statement), attempts=2, give_up_on=(Hopeless,))

    def effect(self, statement: int) -> Effect:
        return Effect(branch=self._branch, name=self.name(statement), seen=tuple(self.seen))

    def branch(self, statement: int) -> Locals:
        """The variables of a concurrent branch."""
        return Locals(f"{self.name(statement)}/")


class World:
    """What outlives the runs of a program: the effects that it has had, and the services that fail."""

    def __init__(self, *, read_store: Callable[[], str], glitches: int) -> None:
        self.effects: defaultdict[str, list[str]] = defaultdict(list)
        """In order, for each branch; there is no order among branches (`Rule.BRANCHES_INTERLEAVE`)."""
        self.children: list[str] = []
        self._read_store = read_store
        self._glitches = glitches
        self._glitched: set[int] = set()
        self._calls: Counter[str] = Counter()

    def work(self, effect: Effect, detail: str = "") -> None:
        # The state of the store shows whether a write between steps has come early, late or twice.
        line = f"{effect.name}{detail} after seeing {list(effect.seen)}, with {self._read_store()}"
        self.effects[effect.branch].append(line)

    def work_as_user(self, effect: Effect) -> None:
        self.work(effect, f" as {USER.get()}")

    def fail(self, effect: Effect, error: Callable[[], BaseException], times: int) -> None:
        """Have the effect, and then raise in the first `times` calls. Only the first call asks for a pause."""
        self.work(effect)
        if self._count(effect.name) <= (1 if is_all(error(), RetryAfter) else times):
            raise error()

    def pages(self, effect: Effect) -> Iterator[int]:
        self.work(effect, " page 1")
        yield 1
        self.work(effect, " page 2")

    async def awork(self, effect: Effect) -> None:
        await asyncio.sleep(0)
        self.work(effect)

    async def afail(self, effect: Effect, error: Callable[[], BaseException], times: int) -> None:
        await asyncio.sleep(0)
        self.fail(effect, error, times)

    async def apages(self, effect: Effect) -> AsyncIterator[int]:
        for page in self.pages(effect):
            yield page

    def spawn_same(self, child: Any, name: str) -> None:
        """A step that spawns the same task in both of its attempts."""
        child.spawn(name)
        self._fail_once(name)

    def spawn_other(self, child: Any, name: str) -> None:
        """A step that spawns another task in each of its two attempts."""
        child.spawn(f"{name}, attempt {self._calls[name] + 1}")
        self._fail_once(name)

    def _fail_once(self, name: str) -> None:
        if self._count(name) == 1:
            raise Oops("after the spawn")

    def glitch(self, statement: int) -> None:
        """Raise when a statement is first reached, as long as the task has attempts to spare."""
        if statement not in self._glitched and len(self._glitched) < self._glitches:
            self._glitched.add(statement)
            raise Glitch

    def child(self, what: Any) -> Any:
        self.children.append(show(what))
        if what == "fail":
            raise HttpError("/child", status=404)
        return what

    def paging_child(self, what: Any):
        yield
        self.children.append(f"pages of {show(what)}")

    def _count(self, name: str) -> int:
        self._calls[name] += 1
        return self._calls[name]


def load(source: str, world: World, **names: object) -> Callable[..., Any]:
    """The function `main` of a program. `names` has the application and its other tasks."""
    of_world = "work work_as_user fail pages awork afail apages spawn_same spawn_other glitch"
    of_contextlib = "suppress closing aclosing contextmanager asynccontextmanager ExitStack AsyncExitStack"
    namespace: dict[str, Any] = {
        **{name: getattr(world, name) for name in of_world.split()},
        **{name: getattr(contextlib, name) for name in of_contextlib.split()},
        **{each.__name__: each for each in _NAMED},
        "CAUGHT": CAUGHT,
        "CANCELLATION": CANCELLATION,
        "EVENT": EVENT,
        "SCHEDULE": SCHEDULE,
        "USER": USER,
        **names,
    }
    with warnings.catch_warnings(action="ignore", category=SyntaxWarning):  # About jumps out of `finally`.
        exec(compile(source, "<program>", "exec", dont_inherit=True), namespace)
    return namespace["main"]


def show(value: object) -> str:
    """All that a program can rely on in a value, as text."""
    match value:
        case StepFailed() | TaskFailed():
            return f"{type(value).__name__}({value.kind}) from {show(value.__cause__)}"
        case EventTimeout():
            return "EventTimeout"
        case BaseExceptionGroup():
            return f"{type(value).__name__}({show(list(value.exceptions))})"
        case BaseException():  # Not its traceback or `__context__`: `Rule.CAUSES_ARE_REBUILT`.
            attributes = {name: getattr(value, name) for name in ("status", "errno") if hasattr(value, name)}
            cause = f" from {show(value.__cause__)}" if value.__cause__ else ""
            return f"{type(value).__name__}{value.args!a}{attributes or ''}{cause}"
        case set():  # `Rule.SETS_HAVE_NO_ORDER`
            return f"set({sorted(value)})"
        case list():
            return f"[{', '.join(map(show, value))}]"
    return ascii(value)


def change(value: object) -> object:
    """Append to the first of the innermost lists of a value, if it has one, and return the value."""
    match value:
        case Cart(items=items) | [list() | Cart() as items, *_]:
            change(items)
        case list():
            value.append(7)
    return value


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def logged(function: Callable[..., Any]) -> Callable[..., Any]:
    """A decorator whose wrapper is an ordinary function, whatever it wraps."""

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def leaves(error: BaseException) -> list[BaseException]:
    """The members of a group at any depth, or else the error itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in leaves(member)]
    return [error]


def is_all(error: BaseException, kinds: type | tuple[type, ...]) -> bool:
    return all(isinstance(leaf, kinds) for leaf in leaves(error))


def has_any(error: BaseException, kinds: type | tuple[type, ...]) -> bool:
    return any(isinstance(leaf, kinds) for leaf in leaves(error))


_NAMED: Final = (
    *(AlreadyAnswered, GiveUp, RetryAfter, Step, StepFailed),
    *(Cart, Hopeless, HttpError, Oops, Refused, caused, change, logged, show),
    *(asyncio, asyncio.CancelledError, functools.partial, Decimal, timedelta),
)
