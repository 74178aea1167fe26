"""Makes a family of tasks from a seed, for an operator to act on: Python source, which a failure prints.

Each function is a task. It takes its context, a `Run` (operating.py), which writes the ledger, and the `Place` at which it was spawned.
Each step and each function has a name of its own, and each function is spawned by one statement.
"""

import itertools
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

Lines = list[str]

_DEEPEST: Final = 2
_MOST_FUNCTIONS: Final = 5


def generate(
    seed: int,
    undoing: float = 0.35,
    *,
    has_timeouts: bool = False,
    irreversible: float = 0,
    loops: float = 0,
    early: float = 0,
) -> str:
    """Return the source of a family, in which this share of the functions may have undo steps."""
    writer = _Writer(Random(seed), undoing, has_timeouts, irreversible, loops, early)
    writer.function("main")
    return "\n\n".join(reversed(writer.functions.values()))


def _under(head: str, lines: Lines) -> Lines:
    return [head, *(f"    {line}" for line in lines)]


@dataclass(frozen=True)
class _Writer:
    random: Random
    undoing: float
    has_timeouts: bool
    """Whether a task may give up waiting for a child."""
    irreversible: float
    """The share of the steps that are irreversible."""
    loops: float
    """The share of the statements that work outside of steps."""
    early: float
    """The share of the undo steps that are registered before their steps, and of the handlers that register one."""
    is_async: bool = False
    undoes: bool = False
    """A task that has undone steps never resumes, so most functions have no undo steps."""
    depth: int = -1
    functions: dict[str, str] = field(default_factory=dict)
    numbers: itertools.count[int] = field(default_factory=itertools.count)

    @property
    def wait(self) -> str:
        return "await " * self.is_async

    def name(self, kind: str) -> str:
        return f"{kind}{next(self.numbers)}"

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def function(self, name: str) -> str:
        self.functions[name] = ""
        inner = replace(
            self, is_async=self.chance(0.5), undoes=self.chance(self.undoing), depth=self.depth + 1
        )
        body = inner.on_failure() if self.irreversible and not inner.depth else []
        body += inner.block(self.random.randint(1, 3) if inner.depth else self.random.randint(3, 5))
        head = f"{'async ' * inner.is_async}def {name}(ctx, run):"
        self.functions[name] = "\n".join(_under(head, body))
        return name

    def block(self, size: int) -> Lines:
        return [line for _ in range(size) for line in self.statement()]

    def statement(self) -> Lines:
        if self.loops and self.chance(self.loops):
            return [f"run.loop({self.name('loop')!r})"]
        choices = [self.step, self.step, self.sleep, self.handled_step]
        if self.chance(0.06):
            return self.caught_timeout()
        if self.undoes:
            choices += [self.on_failure, self.on_exit] * 2
        if self.is_async:
            choices += [self.parallel] * 2
        if self.may_spawn():
            choices += [self.child, self.child, self.map, self.spawning_step]
            choices += [self.late_child] * 3 * (self.has_timeouts and self.undoes)
            choices += [self.optional_child] * 2 * bool(self.irreversible)
        return self.random.choice(choices)()

    def may_spawn(self) -> bool:
        return self.depth < _DEEPEST and len(self.functions) < _MOST_FUNCTIONS

    # --- steps --------------------------------------------------------------------------------------------------------

    def work(self, name: str, failing: float, **options: object) -> str:
        options["fails"] = self.random.choice((1, 1, 2, 9)) if self.chance(failing) else 0
        given = "".join(f", {key}={value!r}" for key, value in options.items() if value)
        return f"run.work({name!r}{given})"

    def step(self, failing: float = 0.2, name: str = "", **options: object) -> Lines:
        name, once = name or self.name("step"), self.chance(0.3)
        step = f"Step({name!r}, once=True)" if once else repr(name)
        if self.irreversible and self.chance(self.irreversible):
            retries = ", attempts=4, retry=run.retry" if not once and self.chance(0.5) else ""
            failing = 0.7 if retries else failing
            step = f"Step({name!r}, once={once}, irreversible=True{retries})"
        work = self.work(name, failing, once=once, **options)
        return self.seen(name, f"ctx.step({step}, {work})")

    def seen(self, name: str, call: str) -> Lines:
        return _under(f"with run.seeing({name!r}):", [f"{self.wait}{call}"])

    def sleep(self) -> Lines:
        name, seconds = self.name("sleep"), self.random.choice((100, 1000, 10_000))
        return _under(
            f"with run.sleeping({name!r}, {seconds}):", [f"{self.wait}ctx.sleep({name!r}, {seconds})"]
        )

    def handled_step(self) -> Lines:
        name = self.name("step")
        return self.handled(name, self.step(0.7, name), "StepFailed")

    def caught_timeout(self) -> Lines:
        """The event comes just after its timeout."""
        name = self.name("wait")
        wait = f"{self.wait}ctx.wait_for_event(run.event({name!r}), timeout=300)"
        return [
            *_under("try:", [wait, f"run.gets({name!r})"]),
            *_under("except EventTimeout:", [f"run.times_out({name!r})", *self.step(0.6)]),
        ]

    def handled(self, name: str, body: Lines, error: str) -> Lines:
        handler = self.on_failure(handles=name) if self.undoes and self.is_early() else []
        for _ in range(self.random.choice((0, 1, 1, 2))):
            handler += self.step(0.15, handles=name)
        ends = (["pass"], ["pass"], ["raise"], ["raise"], ['raise GiveUp("wrapped") from error'])
        return [
            *_under("try:", body),
            *_under(f"except {error} as error:", handler + self.random.choice(ends)),
        ]

    def optional_step(self) -> Lines:
        """It has retries, so that a cancellation can come before the task is past it again."""
        name = self.name("step")
        call = f"ctx.step(Step({name!r}, attempts=2, retry=run.retry), run.work({name!r}, fails=9))"
        return self.optional(self.seen(name, call), "StepFailed")

    def optional(self, body: Lines, error: str) -> Lines:
        return [*_under("try:", body), *_under(f"except {error}:", ["pass"])]

    def parallel(self) -> Lines:
        lines, calls = [], []
        for _ in range(self.random.randint(2, 3)):
            calls.append(f"{(branch := self.name('branch'))}()")
            body = self.sleep() if self.chance(0.2) else []
            if not body or self.chance(0.5):
                body += self.step(0.5)
            if self.chance(0.2):
                body += self.step()
            lines += _under(f"async def {branch}():", body)
        together = ", ".join(calls)
        return lines + self.random.choice(
            (
                [f"await asyncio.gather({together})"],
                [f"raise_first(await asyncio.gather({together}, return_exceptions=True))"],
                _under(
                    "async with asyncio.TaskGroup() as group:",
                    [f"group.create_task({each})" for each in calls],
                ),
            )
        )

    # --- undo steps ---------------------------------------------------------------------------------------------------

    def is_early(self) -> bool:
        return bool(self.early) and self.chance(self.early)

    def on_failure(self, handles: str = "") -> Lines:
        name = self.name("undo")
        spawns = self.function(self.name("child")) if self.may_spawn() and self.chance(0.2) else ""
        work = self.work(name, 0.15, spawns=spawns)
        register = [f"ctx.on_failure({name!r}, {work})", f"run.owes({name!r})"]
        if self.is_early():
            before = self.optional_step() if self.chance(0.4) else []
            return before + register + self.step(0.5, handles=handles)
        return self.step(0.1, handles=handles) + register

    def on_exit(self) -> Lines:
        name = self.name("exit")
        head = f"{'async ' * self.is_async}with ctx.on_exit({name!r}, {self.work(name, 0)}):"
        return _under(head, [f"run.owes({name!r})", *self.step(0.1), *replace(self, undoes=False).block(1)])

    # --- children -----------------------------------------------------------------------------------------------------

    def delay(self) -> int:
        return self.random.choice((0, 0, 500, 5000))

    def child(self) -> Lines:
        name = self.function(self.name("child"))
        lines = [f"{name} = {self.wait}ctx.spawn(*run.child({name!r}, delay={self.delay()}))"]
        if self.chance(0.4):
            lines += self.random.choice((self.step, self.sleep))()
        prefix = "a" * self.is_async
        drop = [f"run.drops({name})", f"{self.wait}{name}.{prefix}cancel()"]
        join = self.joined(name, f"{name}.{prefix}result()")
        return lines + self.random.choice(([], drop, join, join))

    def late_child(self) -> Lines:
        name = self.function(self.name("child"))
        spawn = f"{name} = {self.wait}ctx.spawn(*run.child({name!r}, delay={self.delay()}))"
        join = self.seen(name, f"{name}.{'a' * self.is_async}result(timeout=run.patience)")
        if self.chance(0.2):
            join = [*_under("try:", join), *_under("except EventTimeout:", self.step(0.5))]
        # Without an undo step, a task that fails leaves its child to its own parent.
        return [*(() if self.depth and self.chance(0.4) else self.on_failure()), spawn, *join]

    def optional_child(self) -> Lines:
        """It is likely to be undone before its irreversible step. Its parent leaves time for a requeue."""
        name, inner = (
            self.name("child"),
            replace(self, is_async=False, irreversible=0, early=0, depth=_DEEPEST),
        )
        body = inner.on_failure() + inner.step(0.9) + replace(inner, irreversible=1).step()
        self.functions[name] = "\n".join(_under(f"def {name}(ctx, run):", body))
        spawn = f"{name} = {self.wait}ctx.spawn(*run.child({name!r}))"
        join = self.seen(name, f"{name}.{'a' * self.is_async}result()")
        return [spawn, *self.optional(join, "TaskFailed"), *self.sleep(), *self.step(0.5)]

    def map(self) -> Lines:
        name, step = self.function(self.name("child")), self.name("map")
        return self.joined(name, f"ctx.map({step!r}, *run.items({name!r}, {step!r}))")

    def joined(self, name: str, call: str) -> Lines:
        join = self.seen(name, call)
        return self.handled(name, join, "TaskFailed") if self.chance(0.3) else join

    def spawning_step(self) -> Lines:
        options = {"spawns": self.function(self.name("child")), "delay": self.delay()}
        if self.chance(0.6):
            return self.step(**options)
        name = self.name("step")
        return self.seen(
            name, f"ctx.transaction({name!r}, {self.work(name, 0.2, in_transaction=True, **options)})"
        )
