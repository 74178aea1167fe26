"""Ctrl-C at any point of any call: other threads are not affected, no lock stays held, and nothing is done twice or in part."""

import gc
import os
import random
import signal
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, Final

import pytest

import dura
from dura import DurableEngine
from dura.base.store_address import is_server
from dura.workers import run_worker
from support.processes.interrupting import Interrupted
from support.processes.waiting import wait_until
from support.runner.searching import SOAK_SEED
from support.stores.stores import Address, rounds, rows

# Python complains of a connection that was being opened when the interrupt came, and that it closes by itself.
# So does psycopg. And Python only reports an interrupt that comes while a connection of psycopg is freed.
pytestmark = [
    pytest.mark.search,
    pytest.mark.slow,
    pytest.mark.filterwarnings(
        "ignore:unclosed database:ResourceWarning",
        "ignore:.*psycopg.*deleted while still open:ResourceWarning",
        "ignore:Exception ignored.*(BaseConnection|WeakSet|finalize):pytest.PytestUnraisableExceptionWarning",
    ),
]


_UNREACHED: Final = 8
"""So many calls in a row must have ended before their point: how many points there are depends on what others do meanwhile."""


class Others:
    """Threads that use the same engine all the time, and what was wrong for them."""

    def __init__(self, engine: DurableEngine) -> None:
        self.engine = engine
        self.errors: list[BaseException] = []
        self.rounds: Counter[str] = Counter()
        self.worked: Counter[int] = Counter()
        """How often each task of the queue "work" was carried out, by its params."""
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._use, args=(name,), daemon=True) for name in ("a", "b")]
        self._threads.append(threading.Thread(target=self._work, daemon=True))
        for thread in self._threads:
            thread.start()

    def _use(self, name: str) -> None:
        while not self._over.is_set():
            try:
                self._round(name)
            except BaseException as error:  # noqa: BLE001 - looked at by the test
                self.errors.append(error)
            # Or the main thread would hardly ever be the first in the queue.
            time.sleep(0.001)

    def _round(self, name: str) -> None:
        engine = self.engine
        ref = engine.spawn_task(name=name, params=None, queue=name)
        task = engine.claim_task(worker_id=name, queue=name)
        assert task is not None
        assert task.run_id == ref.run_id
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        self.rounds[name] += 1
        if self.rounds[name] % 20 == 0:
            engine.close()

    def _work(self) -> None:
        def handler(_: object, task: dura.ClaimedTask) -> None:
            self.worked[task.params] += 1

        run_worker(
            self.engine, handlers={"job": handler}, worker_id="worker", stop_event=self._over, queues=["work"]
        )

    def go_on(self) -> None:
        """Wait until each of them has used the engine again."""
        before = dict(self.rounds)
        wait_until(lambda: all(self.rounds[name] > before.get(name, 0) for name in "ab"))
        assert self.errors == []

    def end(self) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(60)
            assert not thread.is_alive()
        assert self.errors == []


@pytest.fixture
def engine(ready_file: Address) -> Iterator[DurableEngine]:
    engine = DurableEngine(ready_file, synchronous="NORMAL", busy_timeout_ms=20_000)
    yield engine
    assert engine.check() == ()
    engine.close()
    gc.collect()  # Or the warnings that are ignored here would fail a later test.


@pytest.fixture
def others(engine: DurableEngine) -> Iterator[Others]:
    others = Others(engine)
    yield others
    others.end()


def prove(engine: DurableEngine, where: str) -> None:
    """Write, read and close, on this thread and on a new one."""
    errors: list[BaseException] = []

    def use() -> None:
        try:
            engine.set_state(namespace="n", key="k", value=1)
            assert engine.get_state(namespace="n", key="k") == 1
            engine.close()
        except BaseException as error:  # noqa: BLE001 - looked at below
            errors.append(error)

    newcomer = threading.Thread(target=use, daemon=True)
    newcomer.start()
    newcomer.join(60)
    assert not newcomer.is_alive(), f"a new thread waits for ever: {where}"
    use()
    assert errors == [], where


def interrupts(
    engine: DurableEngine,
    call: Callable[[int], Any],
    error: type[BaseException],
    *,
    stride: int = 50,
    twice: bool = True,
) -> Iterator[tuple[int, Interrupted]]:
    """Make the call again and again, interrupted once or twice, each time later, until it has no later point.

    Args:
        engine: On a server, fewer points are tried.
        call: Given its number.
        error: What the handler of the signal raises. Each is tried at other points.
        twice: Whether every other call is interrupted again soon after.
        stride: At every how many of the points where a signal can arrive one is sent.
    """
    stride *= 5 if is_server(engine.db_path) else 1
    chance = random.Random(SOAK_SEED or error.__name__)
    number, unreached = 0, 0
    while unreached < _UNREACHED:
        number += 1
        points = [1 + (number - 1) * stride + chance.randrange(stride)]
        if twice and number % 2:
            points.append(chance.randrange(1, 40))
        interrupted = Interrupted(lambda: call(number), *points, error=error)  # noqa: B023 - called at once
        unreached = 0 if len(interrupted.points_left) < len(points) else unreached + 1
        yield number, interrupted
        # Its traceback is in a cycle with it, and keeps a connection that was being opened. A hundred of those fill a server.
        interrupted.error = None


class Alarm(Exception):  # noqa: N818 - as an application names it
    """What a handler of SIGALRM may raise."""


class ValueAlarm(ValueError):  # noqa: N818
    """One of a class that reading a damaged store raises too."""


class TimeoutAlarm(TimeoutError):  # noqa: N818
    """One of a class that the system's errors have too."""


ERRORS: Final = [KeyboardInterrupt, Alarm, ValueAlarm, TimeoutAlarm]


def spawn(engine: DurableEngine, number: int) -> object:
    return engine.spawn_task(name="job", params=number, queue="work")


def spawn_many(engine: DurableEngine, number: int) -> object:
    return engine.spawn_many([{"name": "job", "params": number, "queue": "work"}])


def spawn_in_an_update(engine: DurableEngine, number: int) -> object:
    return engine.update_state(namespace="n", key="u", fn=lambda _: spawn(engine, number) and number)


def close_and_spawn(engine: DurableEngine, number: int) -> object:
    engine.close()
    engine.ready_run_count()
    return spawn(engine, number)


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("call", [spawn, spawn_many, spawn_in_an_update, close_and_spawn])
def test_an_interrupted_write_is_done_once_or_not_at_all(
    engine: DurableEngine,
    others: Others,
    path: Address,
    call: Callable[[DurableEngine, int], object],
    error: type[BaseException],
) -> None:
    returned = set()
    for number, interrupted in interrupts(engine, partial(call, engine), error):
        if interrupted.result is not None:
            returned.add(number)
        assert interrupted.error is None or type(interrupted.error) is error, interrupted.where
        prove(engine, interrupted.where)
    judge(others, path, returned)


def judge(others: Others, path: Address, returned: set[int]) -> None:
    """What the interrupted thread spawned was spawned and carried out once, and there if it was told so."""
    others.go_on()
    wait_until(lambda: rows(path, "SELECT 1 FROM tasks WHERE queue = 'work' AND terminal_at IS NULL") == [])
    spawned = Counter(
        int(params) for (params,) in rows(path, "SELECT params FROM tasks WHERE queue = 'work'")
    )
    assert returned <= set(spawned)
    assert set(spawned.values()) == {1}
    assert others.worked == spawned


@pytest.mark.parametrize("error", ERRORS)
def test_a_run_whose_claim_is_interrupted_is_given_back(
    engine: DurableEngine, others: Others, path: Address, error: type[BaseException]
) -> None:
    def claim(number: int) -> dura.ClaimedTask | None:
        return engine.claim_task(worker_id="main", queue="main", timeout_secs=3600)

    engine.spawn_many([{"name": "job", "params": None, "queue": "main"} for _ in range(3)])
    for _, interrupted in interrupts(engine, claim, error):
        if interrupted.result is not None:
            engine.give_back_run(run_id=interrupted.result.run_id, claim_token=interrupted.result.claim_token)
        prove(engine, interrupted.where)
        wait_until(lambda: rows(path, "SELECT 1 FROM runs WHERE claimed_by = 'main'") == [])
    others.go_on()


def read(engine: DurableEngine, number: int) -> object:
    # While psycopg connects, it takes any OSError for its own, and it closes in `__del__`, where Python only reports errors.
    if not is_server(engine.db_path):
        engine.close()
    return (
        engine.get_state(namespace="n", key="list"),
        engine.task_counts_by_state(),
        engine.recent_failures(),
    )


def run_steps(engine: DurableEngine, number: int) -> object:
    """A handler's calls, with results that the engine encodes and decodes."""
    task = engine.claim_task(worker_id="main", queue="main")
    assert task is not None
    names = ("first", "second")
    found = [engine.checkpoint(task_id=task.task_id, step_name=name, fn=lambda: [number]) for name in names]
    engine.fail_run(run_id=task.run_id, claim_token=task.claim_token, reason={}, retryable=False)
    return found


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("call", [read, run_steps])
def test_what_a_signals_handler_raises_reaches_the_caller_as_it_is(
    engine: DurableEngine, call: Callable[[DurableEngine, int], object], error: type[BaseException]
) -> None:
    engine.set_state(namespace="n", key="list", value=[1])
    # An interrupted claim is given back a little later.
    engine.spawn_many([{"name": "job", "params": [1], "queue": "main"} for _ in range(10)])
    run_steps(engine, 0)
    for _, interrupted in interrupts(engine, partial(call, engine), error, twice=False):
        if interrupted.points_left:
            assert interrupted.error is None, interrupted.where
        else:
            assert type(interrupted.error) is error, interrupted.where
        engine.spawn_task(name="job", params=[1], queue="main")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_worker_that_is_interrupted_leaves_no_run_behind(
    engine: DurableEngine, others: Others, path: Address
) -> None:
    """On the main thread, where it waits for its first run, has two, and waits again."""

    def work(number: int) -> None:
        over = threading.Event()

        def handler(_: object, task: dura.ClaimedTask) -> None:
            if task.params == "last":
                over.set()

        run_worker(
            engine,
            handlers={"job": handler},
            worker_id="main",
            stop_event=over,
            queues=["main"],
            claim_timeout_secs=3600,
        )

    spawn_for_main(engine)
    for _, interrupted in interrupts(engine, work, KeyboardInterrupt, stride=100, twice=False):
        prove(engine, interrupted.where)
        wait_until(
            lambda: rows(path, "SELECT 1 FROM runs WHERE state = 'running' AND claimed_by = 'main'") == []
        )
        spawn_for_main(engine)
    others.go_on()


def spawn_for_main(engine: DurableEngine) -> None:
    engine.spawn_many([{"name": "job", "params": params, "queue": "main"} for params in ("first", "last")])


# Hypothesis, if a test before this one has used it, is called by the garbage collector, where nothing can be raised.
@pytest.mark.filterwarnings(
    "ignore:Exception ignored in. <function gc_cumulative_time:pytest.PytestUnraisableExceptionWarning"
)
@pytest.mark.posix(reason="on Windows, os.kill with SIGINT ends the process")
def test_calls_survive_signals_that_come_at_any_time(
    engine: DurableEngine, others: Others, path: Address
) -> None:
    """As they come in life: also while the thread waits for a lock, or for the disk."""
    over, returned = threading.Event(), set()

    def handle(number: int, frame: FrameType | None) -> None:
        # Not in the loop below, which could not go on after it, nor while pytest notes an earlier one.
        while frame is not None and not frame.f_code.co_filename.endswith("unraisableexception.py"):
            if frame.f_code.co_filename.startswith(os.path.dirname(dura.__file__)):
                raise KeyboardInterrupt
            frame = frame.f_back

    def interrupt() -> None:
        chance = random.Random(0)
        while not over.wait(chance.uniform(0.0, 0.03 if is_server(str(path)) else 0.003)):
            os.kill(os.getpid(), signal.SIGINT)

    before = signal.signal(signal.SIGINT, handle)
    sender = threading.Thread(target=interrupt)
    sender.start()
    try:
        for number in range(rounds(path, 1_000)):
            # Connections that were being opened wait for the garbage collector, and a server allows only so many.
            gc.collect(1)
            call = (spawn, spawn_many, spawn_in_an_update, close_and_spawn)[number % 4]
            try:
                if call(engine, number) is not None:
                    returned.add(number)
            except KeyboardInterrupt:
                continue
    finally:
        over.set()
        sender.join()
        signal.signal(signal.SIGINT, before)
    prove(engine, "after all")
    spawn(engine, -1)
    judge(others, path, returned)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.posix(reason="Windows has no fork")
def test_ctrl_c_while_a_fork_waits_for_an_operation_blocks_nobody(engine: DurableEngine) -> None:
    """Python reports what is raised there, and forks all the same."""
    inside, go_on = threading.Event(), threading.Event()

    def operation(_: object) -> int:
        inside.set()
        assert go_on.wait(60)
        return 1

    slow = threading.Thread(
        target=lambda: engine.update_state(namespace="n", key="slow", fn=operation), daemon=True
    )
    slow.start()
    assert inside.wait(60)
    raised, forked = threading.Event(), threading.Event()

    def fork_waits() -> bool:
        stack = traceback.walk_stack(sys._current_frames()[threading.main_thread().ident])
        return any(frame.f_code.co_name == "before_fork" for frame, _ in stack)

    def interrupt_the_fork() -> None:
        # With a server, a fork does not wait.
        wait_until(lambda: fork_waits() or forked.is_set())
        os.kill(os.getpid(), signal.SIGINT)

    def handle(number: int, frame: FrameType | None) -> None:
        raised.set()
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGINT, handle)
    try:
        interrupt = threading.Thread(target=interrupt_the_fork)
        interrupt.start()
        with suppress(KeyboardInterrupt):
            child = os.fork()
            if child == 0:
                os._exit(0)
            os.waitpid(child, 0)
            forked.set()
            interrupt.join()
        assert raised.wait(60)
    finally:
        signal.signal(signal.SIGINT, before)
    go_on.set()
    slow.join(60)
    assert not slow.is_alive()
    prove(engine, "in a fork")
