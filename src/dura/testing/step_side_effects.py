"""Finds, for `check_replay`, side effects of a step on the task's variables, which a replay would lack.

For example, a step appends to a list that the task's function created. A replay skips the step, so the list
stays empty. The check has three stages.

First, it records which objects, closure variables and context variables change while a step's function runs.
Then, at the task's next call or its return, it finds the changed objects among the function's variables, and
records their state. Finally, when a replay reaches the same call, it compares the same variables.

Three things are not reported: an object that is identical in both runs, such as a global or a test's fake; a
change that the function repeats from the step's result; and lazily initialized state.

An example of lazy state is the token of a client that logs in on first use. A replay lacks it too, but that
is harmless, because the next step that needs the token creates it again.

An object's "parts" are the items, attributes or closure variables that it refers to. An object of a library,
such as a client, is compared only by its type, since its internal state is not the application's concern.
"""

import dis
import io
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from datetime import date, time, timedelta
from enum import Enum
from functools import cached_property, lru_cache, partial
from inspect import unwrap
from itertools import islice
from numbers import Number
from operator import length_hint
from pathlib import PurePath
from types import (
    BuiltinMethodType,
    CellType,
    CodeType,
    FrameType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    NoneType,
    SimpleNamespace,
)
from typing import Any, Final, NamedTuple
from uuid import UUID

from dura.app.definitions.hooks import StepInfo
from dura.app.definitions.step_options import StepCall
from dura.base.system.cpython_internals import is_known_python

type Line = tuple[str, int]

type Parts = dict[str, object]
"""The objects that one object refers to, keyed by labels such as `[0]` and `.total`."""

_UNSET: Final = sentinel("_UNSET")

_SCALARS: Final = (NoneType, str, bytes, Number, date, time, timedelta, Enum, UUID, PurePath)

_MAX_PARTS: Final = 1000
"""Maximum number of items that are inspected in one container."""

_MAX_OBJECTS: Final = 10_000

_MAX_DEPTH: Final = 20


class LostChange(NamedTuple):
    """A change that a step made to a variable of the task, and that is missing when the task is replayed."""

    step: str
    line: Line
    """The file and line at which the task's function calls the step."""
    variable: str
    after_step: str
    in_replay: str


class LostChanges:
    """Watches the executions of one task for changes that steps make and replays lack.

    `is_own` returns whether a source file belongs to the application.
    """

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self.found: LostChange | None = None
        self._is_own, self._graph = is_own, _ObjectGraph(is_own)
        self._expected: dict[int, list[_Expected]] = {}
        """The states that a replay should have, keyed by the number of context calls made before the comparison."""
        self._context_variables: dict[str, ContextVar[Any]] = {}
        """The context variables that the application set, by name.

        Those of libraries often hold caches, so are ignored.
        """
        self._reset(None)

    def begin_run(self) -> None:
        """Start watching a new execution of the task. Frames from the caller's outward are ignored."""
        self._reset(sys._getframe(1))  # noqa: SLF001

    def end_run(self, *, has_returned: bool) -> None:
        """Compare and record the function's variables at the end of an execution, and then reset for the next."""
        if has_returned:
            self._compare(self._last_context)
        self._expect(self._last_context, is_exact=has_returned)
        self._reset(None)

    def note_call(self, arguments: object, last_line: Line) -> None:
        """At a context call, compare the task's variables with the earlier execution, and record new changes.

        `last_line` is the most recently executed line of the application.
        """
        stack: list[FrameType] = []
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001
        while frame is not None and frame is not self._outside:
            if self._is_own(frame.f_code.co_filename):
                stack.append(frame)
            frame = frame.f_back
        for frame in stack:
            self.keep(frame)
        if isinstance(arguments, StepCall):
            line = (stack[0].f_code.co_filename, stack[0].f_lineno) if stack else last_line
            self._steps[arguments.name] = arguments, line
            self._note_variable(arguments.fn)
        self._compare(context := copy_context())
        self._expect(context, is_exact=True)
        self._calls += 1

    def keep(self, frame: FrameType) -> None:
        """Include the local variables of a frame that runs between steps in the variables that are compared."""
        if frame not in self._frames:
            self._frames[frame] = self._entered[frame.f_code]
            self._entered[frame.f_code] += 1

    def profile(self, frame: FrameType, event: str, called: Any) -> None:
        """Handle a `sys.setprofile` event, to track which context variables the application sets and their values."""
        if event == "return" and frame in self._frames:
            self._last_context = copy_context()
        elif event == "c_call" and called.__name__ == "set" and self._is_own(frame.f_code.co_filename):
            self._note_variable(called)

    @contextmanager
    def stepping(self, _ctx: object, info: StepInfo) -> Iterator[None]:
        """Record what a step's function changes. This is installed as the innermost `stepping` hook."""
        if info.name not in self._steps:  # The step was called on another thread, which is not watched.
            yield
            return
        (step, line), context = self._steps[info.name], copy_context()
        values = [context.get(each) for each in list(self._context_variables.values())]
        before = self._graph.walk(dict(enumerate([step, *values])))
        try:
            yield
        finally:
            for each in self._changed(before):
                name = each.labels[-1][1:] if each.labels else ""
                text = self._graph.text(each.value, each.parts)
                self._changes.append(_Change(step.name, line, each.value, name, text))
            for name, variable in list(self._context_variables.items()):
                if (old := context.get(variable, _UNSET)) is not copy_context().get(variable, _UNSET):
                    self._changes.append(_Change(step.name, line, variable, name, self._graph.text(old)))

    def _reset(self, outside: FrameType | None) -> None:
        self._outside, self._calls, self._last_context = outside, 0, Context()
        self._frames: dict[FrameType, int] = {}
        self._entered: Counter[CodeType] = Counter()
        self._steps: dict[str, tuple[StepCall, Line]] = {}
        self._changes: list[_Change] = []

    def _note_variable(self, method: object) -> None:
        if type(variable := getattr(method, "__self__", None)) is ContextVar:
            self._context_variables[variable.name] = variable

    def _changed(self, before: dict[int, _Reached]) -> Iterator[_Reached]:
        """Yield the objects that have changed since the snapshot `before`, ignoring lazy initialization."""
        lazy_objects: set[int] = set()
        for reached in before.values():  # An object is visited before the objects that it contains.
            old, now = reached.parts, self._graph.parts(reached.value) or {}
            labels = {each for each in old | now if old.get(each, _UNSET) is not now.get(each, _UNSET)}
            if labels and id(reached.value) not in lazy_objects:
                lazy = _lazily_filled(reached, now, before.values())
                lazy_objects.update(id(now[each]) for each in lazy)
                if labels - lazy:
                    yield reached

    def _variables(self, context: Context) -> dict[_Variable, object]:
        """Return the values of the task's local and context variables.

        Variables of enclosing scopes are left out, because they outlive the run.
        """
        found: dict[_Variable, object] = {}
        for frame, call in self._frames.items():
            code, values = frame.f_code, frame.f_locals
            for name in (*code.co_varnames, *code.co_cellvars):
                found[_Variable(name, code, call)] = values.get(name, _UNSET)
        for name, variable in self._context_variables.items():
            found[_Variable(name)] = context.get(variable, _UNSET)
        return found

    def _expect(self, context: Context, *, is_exact: bool) -> None:
        """Record the state of the variables that steps changed since the previous call, to compare in a replay."""
        if not self._changes:
            return
        variables = self._variables(context)
        reachable = self._graph.walk(variables)
        while self._changes:
            change = self._changes.pop(0)
            if (variable := self._assigned(change, variables)) is not None:
                labels, objects, value = (), [], variables[variable]
            elif (reached := reachable.get(id(change.changed))) is not None:
                variable, labels, value = reached.root, reached.labels, reached.value  # type: ignore[assignment]
                objects = self._graph.follow(variables[variable], labels)
            else:
                continue  # The changed object is not reachable from the task's variables.
            if (state := self._graph.text(value)) != change.before:
                expected = _Expected(change, variable, labels, objects, state, is_exact)
                self._expected.setdefault(self._calls, []).append(expected)

    def _assigned(self, change: _Change, variables: dict[_Variable, object]) -> _Variable | None:
        """Return the variable that a step assigned through `nonlocal` or `ContextVar.set`, or None."""
        if type(change.changed) is ContextVar:
            return _Variable(change.name)
        if type(change.changed) is not CellType:
            return None
        _, value = self._graph.follow(change.changed, ("",))
        for variable, now in reversed(variables.items()):
            is_shared = variable.code is not None and variable.name in variable.code.co_cellvars
            if is_shared and variable.name == change.name and now is value:
                return variable
        return None

    def _compare(self, context: Context) -> None:
        """Compare the task's variables with their state at the same call in an earlier execution, and set `found`."""
        all_expected = self._expected.pop(self._calls, [])
        variables = self._variables(context) if all_expected else {}
        for change, variable, labels, objects, state, is_exact in all_expected:
            if self.found is not None or variable not in variables:
                continue
            way = self._graph.follow(variables[variable], labels)
            if any(earlier is now for earlier, now in zip(objects, way, strict=False)):
                continue
            now = self._graph.text(way[-1])
            if now != state if is_exact else now == change.before:
                name = f"`{variable.name}{''.join(labels)}`"
                name = name if variable.code else f"the context variable {name}"
                self.found = LostChange(change.step, change.line, name, state, now)


class _Variable(NamedTuple):
    """Identifies a local variable of the task's function or a helper, or a context variable, across replays."""

    name: str
    code: CodeType | None = None
    call: int = 0
    """Which invocation of `code` the variable belongs to, counted from 0 within one execution of the task."""


class _Change(NamedTuple):
    step: str
    line: Line
    changed: object
    """What the step changed: an object, the cell of a closure variable, or a context variable."""
    name: str
    """The name of the closure variable or context variable, if that is what the step changed."""
    before: str


class _Expected(NamedTuple):
    change: _Change
    variable: _Variable
    labels: tuple[str, ...]
    objects: list[object]
    """The objects on the path from the variable to the changed object; empty if the variable itself was assigned."""
    state: str
    is_exact: bool
    """False if the state was recorded at an interruption, so that a replay runs further before it is compared."""


class _Reached(NamedTuple):
    """An object found by `ObjectGraph.walk`, with the shortest path of labels from a root to it."""

    root: Any
    labels: tuple[str, ...]
    value: object
    parts: Parts


class _ObjectGraph:
    """Traverses and describes Python objects. `is_own` returns whether a source file belongs to the application."""

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own

    def walk(self, roots: Mapping[Any, object]) -> dict[int, _Reached]:
        """Return the containers and other inspectable objects that are reachable from `roots`, keyed by `id`."""
        found: dict[int, _Reached] = {}
        queue: deque[tuple[Any, tuple[str, ...], object]]
        queue = deque((root, (), value) for root, value in roots.items())
        while queue and len(found) < _MAX_OBJECTS:
            root, labels, value = queue.popleft()
            if id(value) not in found and (parts := self.parts(value)) is not None:
                found[id(value)] = _Reached(root, labels, value, parts)
                queue.extend((root, (*labels, label), part) for label, part in parts.items())
        return found

    def follow(self, value: object, labels: tuple[str, ...]) -> list[object]:
        """Return `value` and each object along the path `labels`. The last is `UNSET` if the path no longer exists."""
        way = [value]
        for label in labels:
            way.append((self.parts(way[-1]) or {}).get(label, _UNSET))
        return way

    def parts(self, value: Any) -> Parts | None:
        """Return an object's items or attributes by label, or None for a scalar or an object of a library."""
        kind = type(value)  # Avoid `isinstance`, which makes a lazy proxy load its object.
        if issubclass(kind, _SCALARS) or issubclass(kind, type):
            return None
        if issubclass(kind, dict | frozendict):
            view = dict.items(value) if issubclass(kind, dict) else frozendict.items(value)
            items = list(islice(view, _MAX_PARTS))
            return _counted({self._key(key, at): part for at, (key, part) in enumerate(items)}, value)
        if base := next((each for each in (list, tuple, deque) if issubclass(kind, each)), None):
            items = list(islice(base.__iter__(value), _MAX_PARTS))
            return _counted({f"[{at}]": part for at, part in enumerate(items)}, value)
        if issubclass(kind, set):
            items = sorted(list(islice(value, _MAX_PARTS)), key=_name_of)  # noqa: C414 - a step may be changing it
            return _counted({f"[{at}]": part for at, part in enumerate(items)}, value)
        if (parts := _parts_of_known(value)) is not None:
            return parts
        file = getattr(sys.modules.get(kind.__module__), "__file__", None)
        is_own = self._is_own(file) if file else kind.__module__ == "__main__"
        return _attributes(value) if is_own or kind is SimpleNamespace else None

    def text(self, value: object, parts: Parts | None = None) -> str:
        """Return an object's state as text, to compare and to show. If given, `parts` replaces its current contents."""
        seen: set[int] = set()

        def describe(value: object, parts: Parts | None, depth: int) -> str:
            if parts is None:
                return _name_of(value)
            if id(value) in seen or depth > _MAX_DEPTH or len(seen) > _MAX_OBJECTS:
                return "..."
            seen.add(id(value))
            texts = {label: describe(part, self.parts(part), depth + 1) for label, part in parts.items()}
            kind = type(value)
            if kind is CellType:
                return texts[""]
            if issubclass(kind, dict | frozendict):
                return "{" + ", ".join(f"{label[1:-1]}: {text}" for label, text in texts.items()) + "}"
            if issubclass(kind, list | tuple | deque | set):
                return f"[{', '.join(texts.values())}]"
            return f"{kind.__name__}({', '.join(f'{label[1:]}={text}' for label, text in texts.items())})"

        return describe(value, self.parts(value) if parts is None else parts, 0)

    @staticmethod
    def _key(key: object, position: int) -> str:
        is_plain = all(issubclass(type(each), _SCALARS) for each in (key if type(key) is tuple else (key,)))
        return f"[{key!r}]" if is_plain else f"[key {position}]"


def _counted(parts: Parts, container: Any) -> Parts:
    return parts if len(parts) < _MAX_PARTS else parts | {"[length]": len(container)}


def _name_of(value: Any) -> str:
    if value is _UNSET:
        return "not set"
    if issubclass(type(value), int) and value.bit_length() > 10_000:
        return hex(value)  # `repr` raises for an integer with very many digits.
    return repr(value) if issubclass(type(value), _SCALARS) else f"<{type(value).__name__}>"


def _parts_of_known(value: Any) -> Parts | None:
    kind = type(value)
    if kind is FunctionType:
        cells = zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
        defaults = {".__defaults__": value.__defaults__, ".__kwdefaults__": value.__kwdefaults__}
        return {f".{name}": cell for name, cell in cells} | defaults
    if kind is CellType:
        try:
            return {"": value.cell_contents}
        except ValueError:
            return {"": _UNSET}
    if kind is MethodType or kind is BuiltinMethodType:
        return {".__self__": value.__self__, ".__func__": getattr(value, "__func__", None)}
    if kind is partial:
        return {".func": value.func, ".args": value.args, ".keywords": value.keywords}
    if kind is StepCall:  # `ctx.transaction` wraps the user's function in a `StepCall`.
        return {".fn": value.fn, ".args": value.args, ".kwargs": value.kwargs}
    if kind is bytearray:
        return {".value": bytes(value)}
    if kind in (io.StringIO, io.BytesIO) and not value.closed:
        return {".value": value.getvalue()}
    if kind.__module__ == "builtins" and issubclass(kind, Iterator):
        with suppress(RuntimeError):
            return {".remaining": length_hint(value)}
    return None


def _attributes(value: object) -> Parts:
    found: dict[str, object] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    for base in type(value).__mro__:
        for name, slot in vars(base).items():
            if isinstance(slot, MemberDescriptorType):
                with suppress(AttributeError):
                    found[name] = slot.__get__(value)
    return {f".{name}": part for name, part in found.items() if not str(name).startswith("__")}


class _Uses(NamedTuple):
    """The names of the attributes and closure variables that one function reads, tests and assigns."""

    read: frozenset[str]
    tested: frozenset[str]
    assigned: frozenset[str]
    """The names that the function assigns, excluding those that it only updates, as with `+=`."""


def _lazily_filled(reached: _Reached, now: Parts, around: Iterable[_Reached]) -> set[str]:
    """Return the labels of the attributes or closure variables that a step initialized lazily on an object.

    An attribute counts as lazy if it was empty, and some function tests it and then assigns it, directly or
    through a method that it calls. Other attributes that this code fills, and the dicts that it uses, count
    too, since a login often adds a header.

    Args:
        reached: The object, with its contents from before the step.
        now: The object's contents after the step.
        around: All objects that the step can reach.
    """
    before, kind = reached.parts, type(reached.value)
    if kind is CellType:
        labels = {reached.labels[-1][1:]: ""}
    else:
        labels = {label[1:]: label for label in now if label.startswith(".")}
    filled = {
        name
        for name, label in labels.items()
        if now[label] is not before.get(label, _UNSET) and _is_empty(before.get(label))
    }
    if not filled:
        return set()
    found = {name for name in filled if kind is not CellType and _is_cache(kind, name, before)}
    dicts = {
        name for name, label in labels.items() if type(now[label]) is dict and now[label] is before.get(label)
    }
    if not is_known_python():
        return {labels[name] for name in filled | dicts}  # Unknown bytecode: assume that all are lazy.
    functions = [*_methods(kind), *(each.value for each in around)]
    uses = [(each.__name__, _uses(each.__code__)) for each in functions if type(each) is FunctionType]
    for _, tester in uses:
        for maker in (each for name, each in uses if each is tester or name in tester.read):
            if tester.tested & maker.assigned & filled:
                found |= (maker.assigned & filled) | (maker.read & dicts)
    return {labels[name] for name in found}


def _is_cache(kind: type, name: str, before: Parts) -> bool:
    is_hidden = name.startswith("_") or isinstance(getattr(kind, name, None), cached_property)
    return is_hidden and before.get(f".{name}") is None


def _is_empty(value: object) -> bool:
    return value is None or value is _UNSET or (type(value) in (bool, int, float, str, bytes) and not value)


def _methods(kind: type) -> Iterator[object]:
    for base in kind.__mro__:
        for member in vars(base).values():
            function = member.fget if type(member) is property else member
            if type(function) is FunctionType:
                yield unwrap(function)


@lru_cache(1024)
def _uses(code: CodeType) -> _Uses:
    read: set[str] = set()
    tested: set[str] = set()
    assigned: set[str] = set()
    pending: set[str] = set()
    """The names that the current statement has read so far."""
    is_update = False
    for each in dis.get_instructions(code):
        if each.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_DEREF") or (
            each.opname == "LOAD_CONST" and type(each.argval) is str  # A name passed to `hasattr`.
        ):
            read.add(each.argval)
            pending.add(each.argval)
        elif each.opname == "BINARY_OP":
            is_update = each.argrepr.endswith("=")
        elif "JUMP" in each.opname and "_IF_" in each.opname:
            tested |= pending
            pending = set()
        elif each.opname in ("STORE_ATTR", "STORE_DEREF", "POP_TOP", "RETURN_VALUE"):
            if each.opname.startswith("STORE") and not is_update and each.argval not in pending:
                assigned.add(each.argval)
            pending, is_update = set(), False
    return _Uses(frozenset(read), frozenset(tested), frozenset(assigned))
