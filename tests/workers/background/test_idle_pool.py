"""An idle pool wakes as many workers as there are due runs, and only those that may claim them."""

import threading
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest

from dura import ClaimedTask, DurableEngine, StoreBusy, run_workers
from dura.store.claims.claim_runs import ClaimRequest
from support.processes.waiting import wait_until
from support.stores.claims import at_once
from support.stores.stores import Address

NEVER = 3600.0
"""Seconds between two polls: whoever is not woken does not come."""


class Idle:
    """An idle pool, and an engine of its own to reach its store as another process does."""

    def __init__(self, path: Address, workers: int, handlers: dict[str, Any], **options: Any) -> None:
        self.engine, self.other = DurableEngine(path), DurableEngine(path)
        self._stop = threading.Event()
        options = {"worker_count": workers, "handle_signals": False, "poll_interval": NEVER, **options}
        self._thread = threading.Thread(
            target=run_workers,
            args=(self.engine,),
            kwargs={"handlers": handlers, "stop_event": self._stop, **options},
        )
        self._thread.start()
        wait_until(lambda: self.idle() == workers)

    def idle(self) -> int:
        """How many workers wait."""
        return sum(len(signal) for signal in self.engine.database.work_signals)

    def end(self) -> None:
        self._stop.set()
        self._thread.join(60)
        assert not self._thread.is_alive()
        assert self.engine.check() == ()
        self.engine.close()
        self.other.close()


@pytest.fixture
def pool(path: Address) -> Iterator[Callable[..., Idle]]:
    pools: list[Idle] = []

    def start(workers: int, handlers: dict[str, Any], **options: Any) -> Idle:
        pools.append(Idle(path, workers, handlers, **options))
        return pools[-1]

    yield start
    for each in pools:
        each.end()


@pytest.fixture(params=["same process", "another"])
def fast_constructor(request: pytest.FixtureRequest) -> Callable[[Idle], DurableEngine]:
    """The engine by which work is made."""
    return lambda pool: pool.engine if request.param == "same process" else pool.other


def counted(engine: DurableEngine, state: str) -> int:
    return engine.task_counts_by_state().get(state, 0)


def test_a_burst_gives_all_who_are_idle_work_before_the_first_is_done(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    together = threading.Barrier(6, timeout=60)
    idle = pool(6, {"job": lambda *_: together.wait() and None})
    fast_constructor(idle).spawn_many([{"name": "job", "params": n, "max_attempts": 1} for n in range(12)])
    wait_until(lambda: counted(idle.other, "completed") == 12)


def test_work_made_one_by_one_wakes_one_by_one(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    together = threading.Barrier(5, timeout=60)
    idle = pool(5, {"job": lambda *_: together.wait() and None})
    for number in range(5):
        fast_constructor(idle).spawn_task(name="job", params=number, max_attempts=1)
    wait_until(lambda: counted(idle.other, "completed") == 5)


def test_work_for_one_lane_is_not_lost_on_another(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    idle = pool(6, {"job": lambda *_: None}, lanes=[(3, 4), (5, 1)])
    for number in range(4):
        fast_constructor(idle).spawn_task(name="job", params=None, priority=9)
        wait_until(lambda number=number: counted(idle.other, "completed") == number + 1)  # type: ignore[misc]


def test_all_workers_of_a_lane_take_its_work(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    together = threading.Barrier(3, timeout=60)
    idle = pool(5, {"job": lambda *_: together.wait() and None}, lanes=[(3, 2)])
    fast_constructor(idle).spawn_many(
        [{"name": "job", "params": n, "priority": 9, "max_attempts": 1} for n in range(3)]
    )
    wait_until(lambda: counted(idle.other, "completed") == 3)


def test_a_sleeper_comes_in_time_though_whoever_watched_for_it_works(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    began, may_end = threading.Semaphore(0), threading.Event()

    def block(*_: object) -> None:
        began.release()
        assert may_end.wait(60)

    idle = pool(3, {"block": block, "job": lambda *_: None})
    engine = fast_constructor(idle)
    engine.spawn_task(name="job", params=None, available_after=timedelta(seconds=1))
    engine.spawn_many([{"name": "block", "params": n} for n in range(2)])
    for _ in range(2):
        assert began.acquire(timeout=60)
    wait_until(lambda: counted(idle.other, "completed") == 1)
    may_end.set()


def test_many_sleepers_that_come_due_at_once_wake_all(pool: Callable[..., Idle]) -> None:
    together = threading.Barrier(4, timeout=60)
    idle = pool(4, {"job": lambda *_: together.wait() and None})
    soon = timedelta(seconds=0.3)
    spawns = [{"name": "job", "params": n, "available_after": soon, "max_attempts": 1} for n in range(4)]
    idle.other.spawn_many(spawns)
    wait_until(lambda: counted(idle.other, "completed") == 4)


def test_a_handlers_own_children_are_taken_by_those_who_are_idle(pool: Callable[..., Idle]) -> None:
    def parent(engine: DurableEngine, task: ClaimedTask) -> None:
        children = [engine.spawn_task(name="child", params=n) for n in range(3)]
        wait_until(lambda: all(engine.get_task(child.task_id).state == "completed" for child in children))

    idle = pool(2, {"parent": parent, "child": lambda *_: None})
    idle.engine.spawn_task(name="parent", params=None, max_attempts=1)
    wait_until(lambda: counted(idle.other, "completed") == 4)


def test_work_made_in_one_transaction_with_state_is_taken_once_it_is_committed(
    pool: Callable[..., Idle],
) -> None:
    seen: list[object] = []
    idle = pool(
        3, {"job": lambda engine, task: seen.append(engine.get_state(namespace="test", key="at once"))}
    )
    at_once(idle.engine, lambda: [idle.engine.spawn_task(name="job", params=n) for n in range(3)])
    wait_until(lambda: counted(idle.other, "completed") == 3)
    assert len(seen) == 3


def test_a_pool_that_becomes_idle_while_others_spawn_misses_nothing(
    pool: Callable[..., Idle], fast_constructor: Callable[[Idle], DurableEngine]
) -> None:
    idle = pool(3, {"job": lambda *_: None})
    engine = fast_constructor(idle)

    def spawn() -> None:
        for number in range(60):
            engine.spawn_task(name="job", params=number)
        engine.close()

    spawners = [threading.Thread(target=spawn) for _ in range(3)]
    for spawner in spawners:
        spawner.start()
    for spawner in spawners:
        spawner.join(60)
    wait_until(lambda: counted(idle.other, "completed") == 180)


def test_one_idle_worker_looks_for_all(pool: Callable[..., Idle], monkeypatch: pytest.MonkeyPatch) -> None:
    looks = list[str]()
    look = DurableEngine.claim_next

    def counted_look(engine: DurableEngine, wanted: ClaimRequest) -> ClaimedTask | None:
        looks.append(wanted.worker_id)
        return look(engine, wanted)

    monkeypatch.setattr(DurableEngine, "claim_next", counted_look)
    pool(8, {"job": lambda *_: None}, poll_interval=0.05)
    wait_until(lambda: len(looks) >= 20 and len(set(looks[-8:])) == 1)


def test_another_worker_looks_if_one_cannot(
    pool: Callable[..., Idle], monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = list[str]()
    look = DurableEngine.claim_next

    def broken_for_the_first(engine: DurableEngine, wanted: ClaimRequest) -> ClaimedTask | None:
        looks.append(wanted.worker_id)
        if looks[0] == wanted.worker_id:
            raise OSError("only this worker cannot read the store")
        return look(engine, wanted)

    idle = pool(3, {"job": lambda *_: None}, poll_interval=1.0)
    monkeypatch.setattr(DurableEngine, "claim_next", broken_for_the_first)
    idle.other.spawn_task(name="job", params=None, available_after=timedelta(seconds=0.5))
    wait_until(lambda: counted(idle.other, "completed") == 1)


def test_a_worker_finds_new_work_soon_after_a_store_error(pool: Callable[..., Idle], path: Address) -> None:
    done = threading.Event()
    idle = pool(1, {"job": lambda *_: done.set()})
    broken = threading.Event()
    claim_next = idle.engine.claim_next

    def fail_once(wanted: ClaimRequest) -> ClaimedTask | None:
        if not broken.is_set():
            broken.set()
            raise StoreBusy("locked", path=str(path))
        return claim_next(wanted)

    idle.engine.claim_next = fail_once  # type: ignore[method-assign]
    idle.other.spawn_task(name="job", params=None)
    assert done.wait(60)
    assert broken.is_set()


def test_another_worker_looks_for_work_if_the_one_that_looks_hangs(pool: Callable[..., Idle]) -> None:
    done, release, hangs = threading.Event(), threading.Event(), threading.Lock()

    class Hanging:
        """Blocks the worker that is woken first."""

        began = False

        def beat(self) -> None:
            if self.began and hangs.acquire(blocking=False):
                release.wait(60)

    heartbeat = Hanging()
    idle = pool(3, {"job": lambda *_: done.set()}, heartbeat=heartbeat)
    heartbeat.began = True
    idle.engine.spawn_task(name="job", params=None)
    try:
        assert done.wait(60)
        assert hangs.locked()
    finally:
        release.set()
