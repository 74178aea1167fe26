"""The tasks that a function spawns, or one of its steps. Each is spawned once, in however many runs the call is made.

A spawn with a key is the step of that name. Those of one task without a key form a series: `mail`, `mail #2`, `mail #3`. A call gets the
earlier task of its series that has its params. If there is none, the call may be a new one, or its arguments may have changed. So it stays
undecided while earlier tasks are unclaimed: until the function has claimed them all, uses the handle, or does anything new.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from dura.app.replay.matching import by_fields, canonical, plain
from dura.app.replay.state import Memory
from dura.app.running.store import RunStore
from dura.errors import InvalidValue, Unfit
from dura.locks import Lock
from dura.log import logger_of
from dura.store.lifecycle.outcomes import Stored, child_in
from dura.store.lifecycle.spawn import NewTask
from dura.store.operations.children import BATCH

logger = logger_of("dura.app")


@dataclass(slots=True)
class Spawn:
    """A call of `spawn`."""

    new: NewTask
    was: str | None = None
    """The name that older code gives its step."""
    step: str = ""
    task_id: str = ""
    """Both are empty while the call is undecided."""


@dataclass(slots=True)
class _Series:
    name: str
    earlier: list[str] = field(default_factory=list)
    """The params of the tasks that earlier runs have spawned."""
    by_params: dict[str, deque[int]] = field(default_factory=dict)
    """Their positions, unless a call with these params has claimed them."""
    unclaimed: set[int] = field(default_factory=set)
    calls: list[Spawn] = field(default_factory=list)
    undecided: list[int] = field(default_factory=list)
    size: int = 0
    """How many tasks it has."""

    def step(self, position: int) -> str:
        return f"{self.name} #{position + 1}" if position else self.name

    def ambiguous(self) -> Unfit:
        return Unfit(
            f"{self.name!r} is spawned with other arguments than in an earlier run, so it is unclear which tasks exist already, and these calls spawn nothing. Pass the "
            "same arguments in each run, or give each task a key: task.options(key=...).spawn(...)."
        )


class Spawns:
    """The spawns of a function, or those of the step whose name is `scope`. Any thread may call it."""

    def __init__(self, store: RunStore, memory: Memory, scope: str = "") -> None:
        self.scope = scope
        self.undecided: dict[str, _Series] = {}
        self._store, self._memory = store, memory
        self._series: dict[str, _Series] = {}
        self._counts: dict[str, int] = {}
        self._lock = Lock()

    def request(
        self, prefix: str, new: NewTask, was: str | None, prepare: Callable[[NewTask], NewTask] | None
    ) -> Spawn:
        """Note a call, and give it the task that it has spawned before, if that is certain. `was`: the task's former name.

        Otherwise `prepare` returns the task to spawn. If that raises, the call is not noted.

        Raises:
            Unfit: It turns out that an earlier call has got this one's task.
        """
        with self._lock:
            return self._request(self.scope + prefix, new, was, prepare)

    def is_due(self) -> bool:
        """Whether calls are certainly new, and wait for `decide`."""
        return any(not series.unclaimed for series in list(self.undecided.values()))

    def decide(self, *, everything: bool, spawns: bool = True) -> None:
        """Spawn the tasks of new calls. With `everything`, first match the calls whose arguments have changed.

        Raises:
            Unfit: It is unclear whether a call is new.
        """
        with self._lock:
            self._decide(everything=everything, spawns=spawns)

    def keyed(self, new: NewTask) -> NewTask:
        """Give a key to a task that cannot be spawned as a step. The same call with the same params gets it again in the next run."""
        if new.idempotency_key is None:
            new = new._replace(idempotency_key=self.next_key(new.task_name, plain(new.params)))
        return new._replace(kept_for=self._store.task_id)

    def next_key(self, *parts: str) -> str:
        """A key for the next call that these texts describe."""
        call = self._store.key_of(self.scope, *parts)
        with self._lock:
            self._counts[call] = self._counts.get(call, 0) + 1
            return f"{call}-{self._counts[call]}"

    def _request(
        self, prefix: str, new: NewTask, was: str | None, prepare: Callable[[NewTask], NewTask] | None
    ) -> Spawn:
        key, former = new.idempotency_key, was and prefix + was
        series = self._series_of(prefix + new.task_name, former)
        if key is None:
            spawn = Spawn(new, former)
            self._claim_equal(series, spawn)
        else:
            spawn, unkeyed, series = Spawn(new), series, self._series_of(prefix + key)
            if series.calls:
                return series.calls[0]
            if series.earlier:
                self._claim(series, 0, spawn)
            else:
                self._claim_equal(unkeyed, spawn)  # The key may be newer than the task.
        if not spawn.task_id:
            if prepare is not None:
                spawn.new = prepare(new)
            series.undecided.append(len(series.calls))
            self.undecided[series.name] = series
        series.calls.append(spawn)
        return spawn

    def _series_of(self, name: str, was: str | None = None) -> _Series:
        if name not in self._series:
            history = self._memory.history
            series = self._series[name] = _Series(self._memory.stored_name(name, was))
            while (step := series.step(series.size)) in self._outcomes():
                series.earlier.append(params := history.child_params.get(step, "null"))
                series.by_params.setdefault(canonical(params), deque()).append(series.size)
                series.unclaimed.add(series.size)
                series.size += 1
        return self._series[name]

    def _outcomes(self) -> dict[str, Stored]:
        history = self._memory.history
        return history.step_spawns if self.scope else history.outcomes

    def _claim_equal(self, series: _Series, spawn: Spawn) -> None:
        params, known = spawn.new.params, series.by_params
        if series.earlier and (positions := known.get(canonical(params)) or known.get(plain(params))):
            self._claim(series, positions.popleft(), spawn)

    def _claim(self, series: _Series, position: int | None, spawn: Spawn) -> None:
        if position not in series.unclaimed:
            raise series.ambiguous()
        series.unclaimed.remove(position)
        step = self._ask(series.step(position))
        spawn.step, spawn.task_id = step, child_in(step, self._outcomes()[step])

    def _ask(self, step: str) -> str:
        if not self.scope:
            if step in self._memory.asked:
                raise InvalidValue(
                    f"task {step!r} has the name of another step of task {self._store.task_id}. Rename that step, or spawn it with "
                    "another key: task.options(key=...).spawn(...)."
                )
            self._memory.asked.add(step)
        return step

    def _decide(self, *, everything: bool, spawns: bool) -> None:
        new: dict[str, Spawn] = {}
        for series in list(self.undecided.values()):
            if series.unclaimed and not everything:
                continue
            del self.undecided[series.name]
            undecided, series.undecided = series.undecided, []
            for number in self._match_changed(series, undecided) if series.unclaimed else undecided:
                if not spawns:
                    break
                if series.unclaimed:
                    raise series.ambiguous()
                spawn = new[self._ask(series.step(series.size))] = series.calls[number]
                if series.size:
                    spawn.was = None  # Older code finds the series by its first step.
                series.size += 1
        if new:
            self._spawn(new)

    def _match_changed(self, series: _Series, undecided: list[int]) -> list[int]:
        """Give calls the tasks that they are recognised by. Returns the others."""
        if len(series.earlier) == len(series.calls) == 1 and not self.scope:
            pairs = {0: 0}
        else:
            pairs = by_fields(series.earlier, [call.new.params for call in series.calls]) or {}
        for number in undecided:
            if number in pairs:
                self._claim(series, pairs[number], series.calls[number])
        if pairs:
            logger.warning(
                "task %s calls %r with other arguments than before, and gets what it spawned then. New tasks need keys",
                self._store.task_id,
                series.name,
            )
        return [number for number in undecided if number not in pairs]

    def _spawn(self, new: dict[str, Spawn]) -> None:
        memory, steps = self._memory, list(new)
        for start in range(0, len(steps), BATCH):
            batch = {step: (new[step].new, new[step].was) for step in steps[start : start + BATCH]}
            for step, outcome in self._store.spawn_children(batch, in_step=bool(self.scope)).items():
                new[step].step, new[step].task_id = step, child_in(step, outcome)
                if self.scope:  # The step's next attempt may be in this run.
                    memory.history.step_spawns[step], memory.history.child_params[step] = (
                        outcome,
                        new[step].new.params,
                    )
                else:
                    memory.finished[step] = outcome.kind
