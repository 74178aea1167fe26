"""The write queue commits each operation once or not at all, whatever happens to the others in its transaction."""

import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from dura import (
    CommitUnknown,
    Context,
    Dura,
    DurableEngine,
    InvalidRunState,
    Limit,
    StoreBusy,
    StoreError,
    process_task,
)
from dura.base.clock import present
from dura.db import backend, transaction, write_queue
from dura.db.sqlite import database as database_module
from dura.db.transaction import Transaction
from dura.db.write_queue import WriteRequest
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import file_of, plain, rows, trace


class Caller:
    """A call on a thread of its own, and how it ended."""

    def __init__(self, engine: DurableEngine, call: Callable[[], Any]) -> None:
        self.result: Any = None
        self.error: BaseException | None = None

        def run() -> None:
            try:
                self.result = call()
            except BaseException as error:  # noqa: BLE001 - looked at by the test
                self.error = error
            engine.close()

        self.thread = threading.Thread(target=run)
        self.thread.start()

    def ended(self) -> Caller:
        self.thread.join(60)
        assert not self.thread.is_alive(), "the caller hangs"
        return self


def waiting(engine: DurableEngine) -> int:
    return len(engine.database._queue)


class Held:
    """The write lock, held by an operation that waits. Calls made meanwhile queue up."""

    def __init__(self, engine: DurableEngine) -> None:
        self.engine = engine
        self.callers: list[Caller] = []
        self._release = threading.Event()
        held = threading.Event()

        def hold(_: object) -> int:
            held.set()
            assert self._release.wait(60)
            return 1

        self.holder = Caller(engine, lambda: engine.update_state(namespace="held", key="k", fn=hold))
        assert held.wait(60)

    def call(self, call: Callable[[], Any]) -> Caller:
        """Let another thread queue up behind those who came before. Some of them may leave meanwhile."""
        queue = self.engine.database._queue
        before = set(queue.requests)
        caller = Caller(self.engine, call)
        wait_until(lambda: set(queue.requests) - before)
        self.callers.append(caller)
        return caller

    def release(self) -> list[Caller]:
        self._release.set()
        assert self.holder.ended().error is None
        return [caller.ended() for caller in self.callers]


@pytest.fixture
def engine(ready_file: Path, clock: ManualClock) -> Iterator[DurableEngine]:
    engine = DurableEngine(ready_file, clock=clock, synchronous="NORMAL")
    yield engine
    assert engine.check() == ()
    engine.close()


def names(path: Path) -> list[str]:
    return [name for (name,) in rows(path, "SELECT task_name FROM tasks ORDER BY rowid")]


def spawner(engine: DurableEngine, name: str) -> Callable[[], Any]:
    return lambda: engine.spawn_task(name=name, params=None)


def test_those_who_wait_are_served_in_order_and_each_gets_its_own_result(
    engine: DurableEngine, path: Path
) -> None:
    held = Held(engine)
    for number in range(12):
        held.call(spawner(engine, f"n{number}"))
    callers = held.release()
    assert names(path) == [f"n{number}" for number in range(12)]
    for number, caller in enumerate(callers):
        assert engine.get_task(caller.result.task_id).state == "pending"
        assert rows(path, "SELECT task_name FROM tasks WHERE task_id = ?", caller.result.task_id) == [
            (f"n{number}",)
        ]


def test_one_commit_serves_all_who_wait(engine: DurableEngine) -> None:
    statements: list[str] = []
    trace(engine, statements.append)
    held = Held(engine)
    for number in range(10):
        held.call(spawner(engine, f"n{number}"))
    held.release()
    trace(engine, None)
    # The last of the three ends the tracing.
    assert statements.count("COMMIT") <= 3


def test_what_one_of_them_does_wrong_undoes_itself_alone(engine: DurableEngine, path: Path) -> None:
    ref = engine.spawn_task(name="pending", params=None)
    held = Held(engine)
    for call in (
        spawner(engine, "before"),
        lambda: engine.complete_run(run_id=ref.run_id),
        lambda: engine.database.write(breaks_a_constraint),
        spawner(engine, "after"),
    ):
        held.call(call)
    before, refused, broken, after = held.release()
    assert isinstance(refused.error, InvalidRunState)
    assert isinstance(broken.error, StoreError)
    assert (before.error, after.error) == (None, None)
    assert names(path) == ["pending", "before", "after"]


def breaks_a_constraint(tx: Transaction) -> None:
    tx.execute(
        "INSERT INTO events (event_name, emitted_at) VALUES ('half', '2026-01-01T00:00:00.000000+00:00')"
    )
    tx.execute("UPDATE tasks SET state = 'no state'")


@pytest.mark.parametrize(
    "error", [TimeoutError("the socket's"), OSError("no"), ValueError("no"), StopIteration()]
)
def test_what_a_users_function_raises_comes_out_as_it_is(engine: DurableEngine, error: Exception) -> None:
    def fails(_: object) -> None:
        raise error

    with pytest.raises(type(error)) as raised:
        engine.update_state(namespace="n", key="k", fn=fails)
    assert raised.value is error


def test_the_deadlock_of_a_task_is_not_raised_in_a_spawn_that_shares_its_commit(
    engine: DurableEngine,
) -> None:
    app, has_spawned, may_wait = Dura(engine.db_path), threading.Event(), threading.Event()
    app.use(engine)
    invoice = app.task(lambda: None, name="invoice", limit=Limit("printer"))

    @app.task(limit=Limit("printer"))
    def order(ctx: Context) -> None:
        child = ctx.spawn(invoice)
        has_spawned.set()
        assert may_wait.wait(60)
        ctx.gather(child)

    handle = order.spawn()
    task = engine.claim_task(worker_id="worker")
    worker = Caller(engine, lambda: process_task(engine, handlers=app.handlers(), task=task))
    assert has_spawned.wait(60)
    held = Held(engine)
    other = held.call(spawner(engine, "other"))
    held.call(may_wait.set)
    held.release()
    assert (other.error, worker.ended().error, handle.status()) == (None, None, "failed")


def test_the_clock_is_read_for_each_operation(engine: DurableEngine, clock: ManualClock, path: Path) -> None:
    held = Held(engine)
    moments = iter(range(1, 100))

    def moving() -> Any:
        clock.advance(next(moments))
        return clock.moment

    engine.database.now = partial(present, moving)
    for number in range(4):
        held.call(partial(engine.set_state, namespace="n", key=f"k{number}", value=number))
    held.release()
    stamps = [s for (s,) in rows(path, "SELECT updated_at FROM state WHERE namespace = 'n' ORDER BY key")]
    assert stamps == sorted(set(stamps))
    assert len(stamps) == 4


# --- waiting too long ------------------------------------------------------------------------------------------------


def test_who_waits_too_long_withdraws_and_nothing_is_written(path: Path) -> None:
    engine = DurableEngine(path, busy_timeout_ms=50)
    held = Held(engine)
    late = Caller(engine, spawner(engine, "late")).ended()
    assert isinstance(late.error, StoreBusy)
    held.release()
    assert names(path) == []
    engine.close()


def test_who_waits_while_its_operation_is_being_run_learns_how_it_ended(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = DurableEngine(path)
    inside, go_on = threading.Event(), threading.Event()
    wait = engine.database._queue.wait

    def slow(tx: Transaction) -> None:
        inside.set()
        assert go_on.wait(60)

    def wait_impatiently(request: WriteRequest[Any], timeout: float, *_: object) -> bool:
        """The follower's time is over once it is in the transaction of the leader."""
        if request.own_transaction or request.operation is slow:
            return wait(request, timeout)
        assert inside.wait(60)
        return wait(request, 0.0)

    def is_taken(request: WriteRequest[Any]) -> bool:
        """A follower whose time is over asks this before it gives up."""
        answer = taken(request)
        late.set()
        return answer

    taken, late = WriteRequest.taken, threading.Event()
    monkeypatch.setattr(WriteRequest, "taken", is_taken)
    monkeypatch.setattr(engine.database._queue, "wait", wait_impatiently)
    # However long the leader's own operation takes, it serves the follower too.
    monkeypatch.setattr(database_module, "_MAX_BATCH_SECONDS", 3600.0)
    held = Held(engine)
    leader = held.call(lambda: engine.database.write(slow))
    follower = held.call(spawner(engine, "follower"))
    held._release.set()
    assert inside.wait(60)
    assert late.wait(60)
    assert follower.thread.is_alive(), "it is in the transaction of the leader, and must not give up"
    go_on.set()
    assert leader.ended().error is None
    assert follower.ended().error is None
    assert names(path) == ["follower"]
    held.holder.ended()
    engine.close()


def test_a_lock_that_another_program_keeps_is_named_and_nothing_is_written(path: Path) -> None:
    engine = DurableEngine(path, busy_timeout_ms=30)
    with plain(path) as other:
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(StoreBusy, match=r"store\.db"):
            engine.spawn_task(name="job", params=None)
        other.execute("ROLLBACK")
    engine.spawn_task(name="after", params=None)
    assert names(path) == ["after"]
    engine.close()


# --- a full disk -----------------------------------------------------------------------------------------------------


def limit(engine: DurableEngine, path: Path) -> None:
    """Let SQLite believe that the disk has room for a few more pages, on every connection of the engine."""
    connect = file_of(engine)._connections.open

    def with_limit(slot: Any) -> Any:
        connection = connect(slot)
        connection.execute(f"PRAGMA max_page_count={path.stat().st_size // 4096 + 12}")
        return connection

    file_of(engine)._connections.open = with_limit  # type: ignore[method-assign]


def test_a_full_disk_is_named_and_only_what_does_not_fit_is_lost(path: Path) -> None:
    engine = DurableEngine(path)
    engine.spawn_task(name="there", params=None)
    engine.close()
    limit(engine, path)
    with pytest.raises(StoreError, match="full"):
        engine.spawn_task(name="big", params="x" * 200_000)
    engine.spawn_task(name="small", params=None)
    held = Held(engine)
    held.call(spawner(engine, "first"))
    held.call(lambda: engine.spawn_task(name="big", params="x" * 200_000))
    held.call(spawner(engine, "last"))
    first, big, last = held.release()
    assert isinstance(big.error, StoreError)
    assert "full" in str(big.error)
    assert (first.error, last.error) == (None, None)
    assert names(path) == ["there", "small", "first", "last"]
    assert engine.check() == ()
    engine.close()


# --- Ctrl-C in the leader --------------------------------------------------------------------------------------------

FILES = {backend.__file__, database_module.__file__, transaction.__file__, write_queue.__file__}


def interrupted_at(number: int, call: Callable[[], Any]) -> tuple[bool, BaseException | None]:
    """Run the call with Ctrl-C at that step of its write. Returns whether it came so far, and what was raised.

    A step is where CPython looks for signals: after a call of C code and at the beginning of a function. It does not
    look for them between a lock's `__enter__` and its `with` block.
    """
    steps, writes = 0, False

    def profile(frame: FrameType, event: str, what: object) -> None:
        nonlocal steps, writes
        inside = frame.f_code.co_filename in FILES and frame.f_code.co_name != "<genexpr>"
        if not inside or event not in ("call", "c_return") or getattr(what, "__name__", "") == "__enter__":
            return
        writes = writes or frame.f_code.co_name == "write"
        if writes:
            steps += 1
            if steps == number:
                raise KeyboardInterrupt(
                    f"step {number}: {frame.f_code.co_name}, line {frame.f_lineno}, {what}"
                )

    error: BaseException | None = None
    sys.setprofile(profile)
    try:
        call()
    except BaseException as raised:  # noqa: BLE001 - looked at by the test
        error = raised
    finally:
        sys.setprofile(None)
    return steps >= number, error


def test_ctrl_c_at_any_step_leaves_every_other_operation_done_once(path: Path) -> None:
    """It hits the main thread, which stands in line and then leads; two others stand behind it."""
    engine = DurableEngine(path, synchronous="NORMAL", busy_timeout_ms=5_000)
    number, reached = 0, True
    while reached:
        number += 1
        held, over = Held(engine), threading.Event()
        follower = spawner(engine, f"follower{number}")

        def others_come(
            held: Held = held, over: threading.Event = over, follower: Callable[[], Any] = follower
        ) -> None:
            wait_until(lambda: waiting(engine) == 2 or over.is_set())
            for _ in range(2):
                held.call(follower)
            held.release()

        others = Caller(engine, others_come)
        reached, error = interrupted_at(number, spawner(engine, f"leader{number}"))
        over.set()
        where = f"Ctrl-C at {error}" if error else "at the end"
        assert others.ended().error is None, where
        assert (type(error) is KeyboardInterrupt) is reached, where
        assert [caller.error for caller in held.callers] == [None, None], where
        spawned = rows(path, "SELECT task_id FROM tasks WHERE task_name = ?", f"follower{number}")
        assert {task_id for (task_id,) in spawned} == {caller.result.task_id for caller in held.callers}, (
            where
        )
        assert names(path).count(f"leader{number}") <= 1, where
        wait_until(lambda: waiting(engine) == 0)
        assert not engine.database.in_transaction(), where
    assert number > 40
    assert engine.check() == ()
    engine.close()


def test_a_fault_of_a_shared_transaction_is_nobodys_error(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = DurableEngine(path)
    group, sizes = vars(database_module)["by_operation"], list[int]()

    def with_a_fault(requests: Sequence[WriteRequest[Any]]) -> list[Any]:
        sizes.append(len(requests))
        # The leader fails on an empty group.
        return [[]] if len(requests) == 2 else group(requests)

    held = Held(engine)
    monkeypatch.setattr(database_module, "by_operation", with_a_fault)
    held.call(spawner(engine, "first"))
    held.call(spawner(engine, "second"))
    assert [caller.error for caller in held.release()] == [None, None]
    assert sizes == [2]
    assert names(path) == ["first", "second"]
    engine.close()


@contextmanager
def no_file_grows(to: int) -> Iterator[None]:
    """As if the disk failed at each write beyond."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    before = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (to, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        signal.signal(signal.SIGXFSZ, before)


@pytest.mark.posix(reason="Windows has no RLIMIT_FSIZE")
def test_after_a_disk_that_fails_in_a_commit_the_caller_is_told_that_it_is_unknown(path: Path) -> None:
    engine = DurableEngine(path)
    engine.spawn_task(name="there", params=None)
    with no_file_grows(to=Path(f"{path}-wal").stat().st_size), pytest.raises(CommitUnknown) as unknown:
        engine.spawn_task(name="unknown", params=None)
    assert str(path) in str(unknown.value)
    assert "may or may not have been stored" in str(unknown.value)
    engine.spawn_task(name="after", params=None)
    assert names(path) in (["there", "after"], ["there", "unknown", "after"])
    assert engine.check() == ()
    engine.close()
