"""However an execution ends, the variables of its task and steps are freed without the garbage collector."""

import asyncio
import gc
import logging
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from weakref import ref

import pytest

import dura
from dura import Dura, DurableEngine, RetryStrategy, Step
from support.processes.waiting import wait_until
from support.stores.stores import Address

LATER: Final = RetryStrategy(kind="fixed", base_seconds=3600)
ONCE: Final = Step("s", attempts=1)
SLOW: Final = Step("s", attempts=1, timeout=0.1)

ENDINGS: Final = {
    "success": ("await ctx.step('s', good, data)", "completed"),
    "task retries": ("await ctx.step('s', good, data); raise ValueError", "sleeping"),
    "step retries": ("await ctx.step('s', bad, data)", "sleeping"),
    "task fails": ("await ctx.step('s', good, data); raise ValueError", "failed"),
    "step fails": ("await ctx.step(ONCE, bad, data)", "failed"),
    "caught failure": (
        "try: await ctx.step(ONCE, bad, data)\n    except dura.StepFailed: await ctx.step('t', good, data)",
        "completed",
    ),
    "step in a handler": (
        "try: raise ValueError\n    except ValueError: await ctx.step('t', good, data)",
        "completed",
    ),
    "sleep": ("await ctx.step('s', good, data); await ctx.sleep('z', '1h')", "sleeping"),
    "sleep in a block": ("async with ctx.on_exit('x', good, data): await ctx.sleep('z', '1h')", "sleeping"),
    "wait": ("await ctx.step('s', good, data); await ctx.wait_for_event('e')", "sleeping"),
    "cancellation": ("await ctx.step('s', cancel, data); await ctx.sleep('z', '1h')", "cancelled"),
    "undo": ("ctx.on_failure('u', good, data); await ctx.step(ONCE, bad, data)", "failed"),
    "undo fails": ("ctx.on_failure(ONCE, bad, data); raise dura.GiveUp('no')", "failed"),
    "map fails": ("await ctx.map('m', child, [1])", "failed"),
    "step timeout": ("await ctx.step(SLOW, hang, data)", "failed"),
    "task timeout": ("await pause(data)", "failed"),
}
"""The body of a task, and the state that it reaches. Ordinary tasks leave out `async` and `await`."""

OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "task fails": {"attempts": 1},
    "map fails": {"attempts": 1},
    "task timeout": {"attempts": 1, "timeout": 0.1},
}

HANDLERS: Final = {
    "success": "engine.checkpoint(**step, fn=lambda: good(data))",
    "task retries": "raise ValueError",
    "step retries": "engine.checkpoint(**step, fn=lambda: bad(data))",
    "task fails": "raise ValueError",
    "step fails": "engine.checkpoint(**step, fn=lambda: bad(data))",
    "caught failure": "try: engine.checkpoint(**step, fn=lambda: bad(data))\n    except OSError: pass",
    "sleep": "engine.sleep(**step, run_id=task.run_id, seconds=3600)",
    "wait": "engine.wait_for_event(**step, run_id=task.run_id, event_name='e')",
    "cancellation": "cancel(data); engine.checkpoint(**step, fn=lambda: good(data))",
}


class Data:
    """A variable of a task. Each step gets it as an argument, so a step's frame would keep it too."""

    def __init__(self, ending: str, made: list[ref[Data]]) -> None:
        self.ending = ending
        made.append(ref(self))


class Hooks:
    @contextmanager
    def running(self, ctx: object) -> Iterator[None]:
        yield

    @contextmanager
    def stepping(self, ctx: object, step: object) -> Iterator[None]:
        yield

    def ended(self, ctx: object, info: object, error: BaseException | None) -> None:
        pass


class Program:
    """The functions of the tables above, and the variables that they have made."""

    def __init__(self, engine: DurableEngine, kind: str) -> None:
        self.engine, self.kind = engine, kind
        self.made: list[ref[Data]] = []
        self.ids: dict[str, str] = {}
        self.released = threading.Event()
        self.child: Any = None

    def function(self, ending: str) -> Any:
        arguments, body = "" if ending == "task timeout" else "ctx: dura.AsyncContext", ENDINGS[ending][0]
        if self.kind == "handler":
            arguments = "engine, task"
            body = f"step = dict(task_id=task.task_id, step_name='s')\n    {HANDLERS[ending]}"
        source = f"async def work({arguments}):\n    data = Data({ending!r}, made)\n    {body}"
        names = dict(globals(), made=self.made, hang=self.hang, cancel=self.cancel, pause=ahang)
        names.update(child=self.child)
        if self.kind == "async":
            names.update(good=awaited(good), bad=awaited(bad), hang=ahang, cancel=self.acancel)
        elif self.kind != "threaded":
            names.update(pause=self.hang)
            source = source.replace("async ", "").replace("await ", "").replace("Async", "")
        exec(source, names)
        return names["work"]

    def spawn(self, app: Dura, ending: str) -> None:
        self.child = self.child or app.task(attempts=1)(failing_child)
        task = app.task(name=ending, **OPTIONS.get(ending, {}))(self.function(ending))
        self.ids[ending] = task.spawn().task_id

    def hang(self, data: Data) -> None:
        self.released.wait(60)

    def cancel(self, data: Data) -> None:
        thread = threading.Thread(target=self.engine.cancel_task, args=[self.ids[data.ending]])
        thread.start()
        thread.join()

    async def acancel(self, data: Data) -> None:
        await asyncio.to_thread(self.cancel, data)
        await ahang(data)

    def has_ended(self, ending: str) -> bool:
        task = self.engine.get_task(self.ids[ending])
        return task is not None and task.state.replace("pending", "sleeping") == ENDINGS[ending][1]

    def alive(self) -> list[str]:
        return [data.ending for each in self.made[:] if (data := each())]

    def check_freed(self) -> None:
        wait_until(lambda: len(self.made) >= len(self.ids) and all(map(self.has_ended, self.ids)))
        self.released.set()
        try:
            wait_until(lambda: not self.alive())
        except AssertionError:
            pytest.fail(f"these endings keep their variables: {self.alive()}")


def good(data: Data) -> None:
    pass


def bad(data: Data) -> None:
    raise ConnectionError("down")


def failing_child(item: int) -> None:
    raise ConnectionError("down")


async def ahang(data: Data) -> None:
    await asyncio.Event().wait()


def awaited(function: Callable[[Data], None]) -> Any:
    async def call(data: Data) -> None:
        await asyncio.sleep(0)
        function(data)

    return call


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    """Turn off the garbage collector, and also the log, whose exceptions pytest would keep."""
    was_enabled = gc.isenabled()
    gc.disable()
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
    if was_enabled:
        gc.enable()


@pytest.mark.parametrize("has_hooks", [False, True])
@pytest.mark.parametrize("kind", ["ordinary", "async", "threaded"])
def test_ended_executions_free_their_variables(ready_store: Address, kind: str, has_hooks: bool) -> None:
    app = Dura(ready_store, retry=LATER, ask_before_undo=False)
    if has_hooks:
        app.hook(Hooks())
    program = Program(app.engine, kind)
    for ending in ENDINGS:
        program.spawn(app, ending)
    with app.workers(3):
        program.check_freed()


def test_ended_handlers_free_their_variables(ready_store: Address) -> None:
    engine, stop = DurableEngine(ready_store), threading.Event()
    program = Program(engine, "handler")
    for ending in HANDLERS:
        task = engine.spawn_task(
            name=ending, params={}, retry=LATER, max_attempts=1 if "fails" in ending else 3
        )
        program.ids[ending] = task.task_id
    handlers = {ending: program.function(ending) for ending in HANDLERS}
    options = {"handlers": handlers, "worker_count": 1, "handle_signals": False, "stop_event": stop}
    pool = threading.Thread(target=dura.run_workers, args=[engine], kwargs=options)
    pool.start()
    try:
        program.check_freed()
    finally:
        stop.set()
        pool.join()
        engine.close()


def test_caught_failures_do_not_pile_up_in_one_execution(ready_store: Address) -> None:
    app = Dura(ready_store, attempts=1)
    made: list[ref[Data]] = []

    @app.task
    def batch(ctx: dura.Context) -> int:
        for number in range(5):
            try:
                ctx.step(f"convert {number}", lambda: bad(Data("batch", made)))
            except dura.StepFailed:
                ctx.step(f"note {number}", lambda: None)
        return sum(each() is not None for each in made)

    with app.workers(1):
        assert batch.spawn().result(60) == 0


@pytest.mark.parametrize("kind", ["ordinary", "async", "threaded"])
def test_an_error_that_a_hook_keeps_still_has_its_variables(ready_store: Address, kind: str) -> None:
    app = Dura(ready_store)
    errors: list[Any] = []

    class Keep:
        def ended(self, ctx: object, info: object, error: BaseException | None) -> None:
            errors.append(error)

    app.hook(Keep())
    Program(app.engine, kind).spawn(app, "step fails")
    with app.workers(1):
        wait_until(lambda: errors)
    *_, (frame, _line) = traceback.walk_tb(errors[0].__cause__.__traceback__)
    assert frame.f_locals["data"].ending == "step fails"


@pytest.mark.parametrize("state", ["completed", "sleeping", "failed"])
def test_an_async_run_leaves_nothing_of_itself_to_the_collector(ready_store: Address, state: str) -> None:
    app, runs = Dura(ready_store), []

    @app.task(attempts=1)
    async def work(ctx: dura.AsyncContext) -> None:
        runs.append(ref(ctx._run))
        await ctx.step("first", asyncio.sleep, 0)
        if state == "failed":
            raise ConnectionError("down")
        await ctx.sleep("pause", 3600 if state == "sleeping" else 0)

    handle = work.spawn()
    with app.workers(1):
        wait_until(lambda: handle.status() == state)
        wait_until(lambda: not any(each() for each in runs))
