"""Executes generated programs as tasks, and writes their ledgers.

Every task takes its job (`Entry.job`), and returns it. The job names the program and its function.
"""

import asyncio
import itertools
import os
import sqlite3
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from importlib import import_module
from inspect import iscoroutinefunction
from pathlib import Path
from random import Random
from typing import Any, Final

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Debounce,
    Dura,
    DurableEngine,
    FullTaskInfo,
    GiveUp,
    Handle,
    Notice,
    Question,
    Rate,
    RetryAfter,
    RetryStrategy,
    Spawning,
    Step,
    StepFailed,
    StepInfo,
    TaskFailed,
    TaskNotFound,
    Transaction,
    current_context,
)
from dura.app.execution.current_execution import run_in_context
from simulations.workflows.ledger import Entry, Ledger
from simulations.workflows.oracle import PARTS, PAUSES, RATE_COUNT, RATE_SECONDS

SPEED: Final = 50
"""How much faster the store's clock is than the machine's."""

_PROGRAM_LETTERS: Final = 8
"""So many letters are the same in all jobs of a program."""

_hooked: Final[ContextVar[tuple[Mapping[str, str], list[Run]]]] = ContextVar("hooked")
"""Set by the hook around a run: the task's metadata, and the `Run` once the function has begun."""


class Flaky(Exception):  # noqa: N818 - named as programs and ledgers show it
    """The failure of an attempt."""


class Busy(Exception):  # noqa: N818
    """The same, in a function with a retry policy."""


class Fatal(Exception):  # noqa: N818
    """What that policy gives up on."""


_POLICY: Final[dict[str, Any]] = {
    "retry": RetryStrategy(kind="fixed", base_seconds=PAUSES["Busy"]),
    "give_up_on": Fatal,
}

_GLOBALS: Final[dict[str, Any]] = {
    "asyncio": asyncio, "islice": itertools.islice, "GiveUp": GiveUp, "Question": Question, "Step": Step,
    "Flaky": Flaky, "Busy": Busy, "Fatal": Fatal, "POLICY": _POLICY,
    "coin": lambda value: Random(value).random() < 0.5,
}  # fmt: skip


class Interpreter:
    """The application. `folder` has the programs and ledgers; `began` is the zero of the clock, in `time.monotonic`."""

    def __init__(self, store: str, folder: Path, began: float) -> None:
        self.store, self.folder, self.began = store, folder, began
        self.delay = 0.0
        """Seconds that each step takes in addition."""
        self.app = Dura(store)
        self.app.use(DurableEngine(store, clock=self.clock, synchronous="NORMAL"))
        self._programs: dict[str, dict[str, Any]] = {}
        self._runs = itertools.count(1)
        self._reading = threading.Lock()
        url, _, schema = store.partition("&schema=")
        self._connection = (
            import_module("psycopg").connect(url, autocommit=True, options=f"-c search_path={schema}")
            if schema
            else sqlite3.connect(store, timeout=60, check_same_thread=False)
        )
        self._define_tasks()

    def _define_tasks(self) -> None:
        def ordinary(ctx: Context, job: str, burst: str = "") -> str:
            with self._running(job) as run:
                self._function(job)(ctx, run)
            return job.rstrip("+")

        async def asynchronous(ctx: AsyncContext, job: str, burst: str = "") -> str:
            with self._running(job) as run:
                await self._function(job)(ctx, run)
            return job.rstrip("+")

        def plain(job: str, burst: str = "") -> str:
            with self._running(job) as run:
                if job.endswith(":b") and run.count("run", "") == 1:
                    raise Busy
                if job.endswith(":c"):
                    raise Fatal
            return job

        async def async_plain(job: str, burst: str = "") -> str:
            return plain(job)

        def tell(notice: Notice) -> None:
            context = current_context()
            assert context is not None
            if notice.kind == "question":
                about, job = notice.message, notice.message.rpartition("/")[0]
            else:
                runs = Ledger(self.folder, context.meta["program"]).read("run")
                about, job = "failure", [entry.job for entry in runs if entry.value == notice.task_id][-1]
            self.write(Entry("notice", about, context.task_id, job))

        rate = Rate(f"{{job:.{_PROGRAM_LETTERS}}}", RATE_COUNT, per=RATE_SECONDS)
        functions: list[Any] = [ordinary, asynchronous, plain, async_plain]
        for function, paced, burst in itertools.product(functions, (False, True), (False, True)):
            self.app.task(
                name=f"{function.__name__} {paced} {burst}",
                attempts=3,
                rate=rate if paced else None,
                repeat_spawns=False if paced else None,
                debounce=Debounce("{burst}", 2, at_most=5) if burst else None,
                **_POLICY,
            )(function)
        self.app.on_failure(teller := self.app.task(tell))
        self.app.on_question(teller)
        self.app.hook(_Hooks(self))

    def close(self) -> None:
        self._connection.close()
        self.app.engine.close()

    def seconds(self) -> float:
        return (time.monotonic() - self.began) * SPEED

    def clock(self) -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=self.seconds())

    def write(self, entry: Entry) -> None:
        Ledger(self.folder, entry.job).write(entry._replace(at=round(self.seconds(), 3)))

    def select(self, sql: str) -> list[dict[str, Any]]:
        """Read what is committed, on a connection that the engine does not know."""
        with self._reading:
            cursor = self._connection.execute(sql)
            names = [column[0] for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]

    def task(self, job: str) -> Any:
        """The name of the job's function begins with the task's options: `paced_burst_child3`."""
        name = job.rpartition("/")[2]
        if (function := self._function(job)) is None:
            kind = "async_plain" if "async" in name else "plain"
        else:
            kind = "asynchronous" if iscoroutinefunction(function) else "ordinary"
        return self.app.tasks[f"{kind} {'paced' in name} {'burst' in name}"]

    def handle(self, task_id: str) -> Handle[str]:
        return self.app.tasks["plain False False"].handle(task_id)

    def _function(self, job: str) -> Any:
        program, *_, last = job.split("/")
        if program not in self._programs:
            file, names = self.folder / f"{program}.py", dict(_GLOBALS)
            exec(compile(file.read_text(), file, "exec", dont_inherit=True), names)
            self._programs[program] = names
        return self._programs[program].get(last.rstrip("+").partition(":")[0])

    @contextmanager
    def _running(self, job: str) -> Iterator[Run]:
        context, (meta, runs) = current_context(), _hooked.get()
        assert context is not None
        runs.append(run := Run(self, job, context.task_id, next(self._runs)))
        run.write("run", "", run.task_id)
        run.write("meta", "", f"{meta['program']} {meta['depth']}")
        if "paced" in job.rpartition("/")[2] and not job.endswith("+") and run.count("run", "") == 1:
            run.write("paid", "", [float(meta["spawned"]), 1])
        try:
            yield run
            run.write("exit")
        except Exception as error:
            run.write("exit", "", _plain(error))
            raise
        finally:
            run.ended = True


class _Hooks:
    def __init__(self, interpreter: Interpreter) -> None:
        self._interpreter = interpreter

    def spawning(self, spawn: Spawning) -> Iterator[None]:
        spawn.meta["depth"] = str(int(spawn.meta.get("depth", 0)) + 1)
        spawn.meta["spawned"] = str(self._interpreter.seconds())
        yield

    def running(self, ctx: Context) -> Iterator[None]:
        token = _hooked.set((ctx.meta, []))
        try:
            yield
        finally:
            _hooked.reset(token)

    def stepping(self, ctx: Context, step: StepInfo) -> Iterator[None]:
        for run in _hooked.get()[1]:
            run.write("hook", step.name)
        yield

    def ended(self, ctx: Context, info: FullTaskInfo, error: BaseException | None) -> None:
        if "job" in info.params:
            self._interpreter.write(Entry("ended", info.state, job=info.params["job"]))


@dataclass
class Run:
    """What a generated function is given beside its context."""

    interpreter: Interpreter
    job: str
    task_id: str
    number: int
    ended: bool = False
    """What branches see after the end of their function does not count."""
    diverted: bool = False
    """Nor what follows when a replay for the undo steps has returned the result of a cancelled step (`returns_cancelled`)."""

    def write(self, kind: str, name: str = "", value: object = None) -> None:
        self.interpreter.write(Entry(kind, name, value, self.job, os.getpid(), self.number))

    def count(self, kind: str, name: str) -> int:
        entries = Ledger(self.interpreter.folder, self.job).read(kind)
        return sum((entry.job, entry.name) == (self.job, name) for entry in entries)

    def saw(self, name: str, value: object) -> object:
        # While a run that has stopped waits for its last steps, its sleeps end without being recorded.
        is_over = (
            (run := run_in_context()) is not None
            and run.lifecycle.stopped
            and not isinstance(value, Exception)
        )
        if run is not None and run.replay.collects_undos and run.loop is not None:
            self.diverted |= (task := asyncio.current_task()) is not None and task.cancelling() > 0
        if not (self.ended or self.diverted or is_over):
            self.write("saw", name, _plain(value))
        return value

    @contextmanager
    def catching(self, name: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the judge knows which are expected
            self.saw(name, error)

    def owes(self, name: str) -> None:
        if not self.ended:
            self.write("owes", name)

    def holds(self, name: str) -> None:
        if not self.ended:
            self.write("holds", name)

    def fail_once(self, name: str) -> None:
        if not self.count("raise", name):
            self.write("raise", name, "Flaky")
            raise Flaky

    def effect(self, name: str, **options: Any) -> Effect:
        return Effect(self, name, self.interpreter.seconds(), **options)

    def item(self, name: str) -> str:
        return f"{self.job}/{name}"

    def items(self, name: str, number: int) -> list[str]:
        return [self.item(f"{name}:{letter}") for letter in "abcd"[:number]]

    def shuffled(self, items: list[str]) -> list[str]:
        return Random(self.count("run", "")).sample(items, len(items))

    def task(self, name: str) -> Any:
        return self.interpreter.task(self.item(name))

    def spawned(self, *jobs: str) -> None:
        for job in jobs:
            self.write("spawned", job)

    def joined(self, job: str, handle: Handle[str]) -> Handle[str]:
        self.write("joined", job, handle.task_id)
        return handle

    def own(self) -> Handle[str]:
        return self.interpreter.handle(self.task_id)

    def main(self) -> Handle[str]:
        return self.interpreter.handle(Ledger(self.interpreter.folder, self.job).read("run")[0].value)

    def message(self, name: str, topic: str) -> str:
        return f"{topic} {self.item(name)}"

    @contextmanager
    def sending(self, name: str, topic: str, handle: Handle[str]) -> Iterator[str]:
        try:
            yield self.message(name, topic)
        except (ActionRefused, TaskNotFound) as error:
            self.saw(name, type(error).__name__)
        else:
            self.saw(name, "sent")
            self.write("sent", handle.task_id, self.message(name, topic))

    def sent(self, step: str, topic: str) -> None:
        # A step's message to its own task is refused only after a cancel.
        if not any(
            self.job.startswith(each.job) for each in Ledger(self.interpreter.folder, self.job).read("cancel")
        ):
            self.write("sent", self.task_id, self.message(step, topic))

    def publishing(self, name: str) -> str:
        run = run_in_context()
        if not (self.ended or run is None or run.lifecycle.stopped or run.replay.collects_undos):
            self.write("publish", "", self.item(name))
        return self.item(name)

    def rate(self) -> Rate:
        """The one that the program's tasks have."""
        return Rate(self.job[:_PROGRAM_LETTERS], RATE_COUNT, per=RATE_SECONDS)

    def cancel(self, handle: Handle[str], job: str) -> None:
        self.interpreter.write(Entry("cancel", job=job))
        handle.cancel()

    def got(self, items: list[str], results: Any) -> list[str]:
        """Pair items with their results, or with the outcomes of `try_map`. Returns those that have one, sorted."""
        if hasattr(results, "failures"):
            failed = {failure.index for failure in results.failures}
            items, results = (
                [item for index, item in enumerate(items) if index not in failed],
                results.results,
            )
        pairs = {item: result for item, result in zip(items, results, strict=True) if result is not None}
        for item, result in pairs.items():
            self.write("got", item, result)
        return sorted(pairs)


@dataclass
class Effect:
    """The function of a step. Each call has another result, so that a repetition shows."""

    run: Run
    name: str
    since: float
    """When the function came to the step."""
    attempts: int = 5
    errors: Sequence[str] = ()
    """What its first calls raise."""
    unanswered: int = 0
    """How many calls return None after those."""
    takes: float = 0
    """Seconds on the machine's clock."""
    hangs: bool = False
    spawns: str = ""
    earns: str = ""
    cost: int = 0
    """Under the program's rate."""
    sends: str = ""
    """The topic of a message to its own task."""
    publishes: bool = False

    def call(self) -> str | None:
        number = self._begin()
        if self.spawns:
            self._child().spawn(self.run.item(self.spawns))
        if self.sends:
            with suppress(ActionRefused):
                self.run.own().send(
                    self.run.message(self.name, self.sends), topic=self.sends, key=self._key()
                )
        time.sleep(self._seconds())
        return self._end(number)

    async def acall(self) -> str | None:
        number = self._begin()
        try:
            if self.spawns:
                await self._child().aspawn(self.run.item(self.spawns))
            if self.sends:
                with suppress(ActionRefused):
                    await self.run.own().asend(
                        self.run.message(self.name, self.sends), topic=self.sends, key=self._key()
                    )
            if seconds := self._seconds():
                await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            if not self.hangs:
                self.run.write("raise", self.name, "CancelledError")
            raise
        return self._end(number)

    def transact(self, tx: Transaction) -> str | None:
        number = self._begin()
        tx.execute(
            f"INSERT INTO program_rows VALUES ('{self.run.job}', '{self.name}', '{self.name}#{number}')"
        )
        if self.spawns:
            tx.spawn(self.run.task(self.spawns), self.run.item(self.spawns))
        if self.sends:
            with suppress(ActionRefused):
                tx.send(self.run.task_id, self.run.message(self.name, self.sends), topic=self.sends)
        return self._end(number)

    def _key(self) -> str | None:
        """The key that makes the step's spawn and send happen once. A paced task has `repeat_spawns=False` instead."""
        return None if "paced" in self.run.job.rpartition("/")[2] else self.run.item(self.name)

    def _child(self) -> Any:
        return self.run.task(self.spawns).options(key=self._key())

    def _begin(self) -> int:
        run = self.run
        number = run.count("call", self.name)
        run.write("hang" if self.hangs else "call", self.name, self.attempts)
        if self.cost:
            run.write("paid", self.name, [self.since, self.cost])
        stored = run.interpreter.select(
            f"SELECT * FROM checkpoints WHERE task_id = '{run.task_id}' AND checkpoint_name = '{self.name}'"
        )
        # A thread may get here after its step was cancelled, or has timed out.
        if stored and stored[0].get("kind") != "cancelled" and not self.hangs:
            run.write("committed", self.name)
        if self.publishes:
            run.write("streams", self.name)
        self._publish(number, PARTS[0])
        return number

    def _publish(self, number: int, part: str) -> None:
        if self.publishes and (context := current_context()) is not None:
            context.publish(self.run.item(f"{self.name}#{number} {part}"))

    def _seconds(self) -> float:
        return self.takes if self.hangs else self.takes + self.run.interpreter.delay

    def _end(self, number: int) -> str | None:
        if self.hangs:
            raise Flaky  # On a busy machine, this may come before the timeout.
        if number < len(self.errors):
            error = self.errors[number]
            self.run.write("raise", self.name, error)
            raise RetryAfter(PAUSES[error]) if error == "RetryAfter" else _GLOBALS[error]("no")
        self._publish(number, PARTS[1])
        result = None if number < len(self.errors) + self.unanswered else f"{self.name}#{number}"
        self.run.write("return", self.name, result)
        if self.earns:
            self.run.write("earns", self.earns)
        return result


def _plain(value: object) -> object:
    """An outcome as JSON. Errors that no program should meet are marked for the judge."""
    match value:
        case list() | tuple():
            return [_plain(each) for each in value]
        case ExceptionGroup():
            return _plain(value.exceptions)
        case StepFailed(kind="Flaky" | "Busy" | "Fatal" | "GiveUp" | "StepTimeout"):
            return f"StepFailed: {value.step}: {value.kind}"
        case TaskFailed() | TimeoutError() | GiveUp() | Flaky() | Busy() | Fatal():
            return type(value).__name__
        case Exception():
            return f"unexpected {value!r}"
        case BaseException():
            raise value  # The run is ending, and `gather` has made a value of that.
        case _:
            return value
