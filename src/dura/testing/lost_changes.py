"""For `check_replay`: finds what a step changes outside its result, and a replay therefore lacks.

1. Around a step's function, it notes which objects, closure variables and context variables change.
2. At the task's next call, or its return, it looks for those among the function's variables, and notes their state.
3. When a replay gets to the same call, it compares the same variables. An object that is the very same in both runs outlives them,
   such as a global or a test's fake, and does not count. Nor does a change that the function repeats from the step's result,
   nor state that the code makes whenever it is missing.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from types import CellType, CodeType, FrameType
from typing import Any, NamedTuple

from dura.app.declaring.hooks import StepInfo
from dura.app.declaring.steps import StepCall
from dura.testing.lazy_state import lazily_filled
from dura.testing.object_graph import UNSET, ObjectGraph, Reached

Line = tuple[str, int]


class LostChange(NamedTuple):
    """A change that a replay lacks."""

    step: str
    line: Line
    """Where the function calls the step."""
    variable: str
    after_step: str
    in_replay: str


class _Variable(NamedTuple):
    """A variable of the function or of one of its helpers, or else a context variable. It is equal in all runs."""

    name: str
    code: CodeType | None = None
    call: int = 0
    """Which call of that code."""


class _Change(NamedTuple):
    step: str
    line: Line
    changed: object
    """An object, the cell of a closure variable, or a context variable."""
    name: str
    """Of the closure variable or the context variable."""
    before: str


class _Expected(NamedTuple):
    change: _Change
    variable: _Variable
    labels: tuple[str, ...]
    objects: list[object]
    """Those on the way from the variable to the changed one; none if the step has assigned to the variable itself."""
    state: str
    is_exact: bool
    """False if the run was interrupted before its next call, so that the replay is ahead of it there."""


class LostChanges:
    """Follows the runs of one task. `is_own` says whether a file belongs to the application."""

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self.found: LostChange | None = None
        self._is_own, self._graph = is_own, ObjectGraph(is_own)
        self._expected: dict[int, list[_Expected]] = {}
        """By the number of calls before them."""
        self._context_variables: dict[str, ContextVar[Any]] = {}
        """Those that the application's own code has set. Libraries keep caches in theirs."""
        self._reset(None)

    def begin_run(self) -> None:
        """Begin to follow a run, which the caller executes."""
        self._reset(sys._getframe(1))  # noqa: SLF001

    def end_run(self, *, has_returned: bool) -> None:
        """Look at the variables as the function has left them."""
        if has_returned:
            self._compare(self._last_context)
        self._expect(self._last_context, is_exact=has_returned)
        self._reset(None)

    def note_call(self, arguments: object, last_line: Line) -> None:
        """The function makes a call. `last_line` is the latest line of the application that was executed."""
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
        """Count the variables of a frame between steps among the function's."""
        if frame not in self._frames:
            self._frames[frame] = self._entered[frame.f_code]
            self._entered[frame.f_code] += 1

    def profile(self, frame: FrameType, event: str, called: Any) -> None:
        """Takes the events of `sys.setprofile`."""
        if event == "return" and frame in self._frames:
            self._last_context = copy_context()
        elif event == "c_call" and called.__name__ == "set" and self._is_own(frame.f_code.co_filename):
            self._note_variable(called)

    @contextmanager
    def stepping(self, _ctx: object, info: StepInfo) -> Iterator[None]:
        """The innermost hook around a step's function."""
        if info.name not in self._steps:  # Another thread has called it.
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
                if (old := context.get(variable, UNSET)) is not copy_context().get(variable, UNSET):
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

    def _changed(self, before: dict[int, Reached]) -> Iterator[Reached]:
        """The objects that a step has changed, apart from what it has filled at first use."""
        lazy_objects: set[int] = set()
        for reached in before.values():  # An object comes before its parts.
            old, now = reached.parts, self._graph.parts(reached.value) or {}
            labels = {each for each in old | now if old.get(each, UNSET) is not now.get(each, UNSET)}
            if labels and id(reached.value) not in lazy_objects:
                lazy = lazily_filled(reached, now, before.values())
                lazy_objects.update(id(now[each]) for each in lazy)
                if labels - lazy:
                    yield reached

    def _variables(self, context: Context) -> dict[_Variable, object]:
        """The function's variables, without those of the code around it, which outlive the run."""
        found: dict[_Variable, object] = {}
        for frame, call in self._frames.items():
            code, values = frame.f_code, frame.f_locals
            for name in (*code.co_varnames, *code.co_cellvars):
                found[_Variable(name, code, call)] = values.get(name, UNSET)
        for name, variable in self._context_variables.items():
            found[_Variable(name)] = context.get(variable, UNSET)
        return found

    def _expect(self, context: Context, *, is_exact: bool) -> None:
        """Note the state of the variables that steps have changed since the previous call."""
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
                continue  # The function cannot see it.
            if (state := self._graph.text(value)) != change.before:
                expected = _Expected(change, variable, labels, objects, state, is_exact)
                self._expected.setdefault(self._calls, []).append(expected)

    def _assigned(self, change: _Change, variables: dict[_Variable, object]) -> _Variable | None:
        """The variable to which a step has assigned, through `nonlocal` or `ContextVar.set`."""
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
        """Compare the variables with what an earlier run had at this call."""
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
