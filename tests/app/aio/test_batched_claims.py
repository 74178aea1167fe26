"""The event loop claims several async runs in one transaction.

Each pool has one worker, which waits for the batches that it asks for. Its runs end only when the test lets them, so
the batches do not depend on timing.
"""

import asyncio
import threading
from contextlib import contextmanager, suppress

import pytest

from dura import Dura
from dura.base.store_address import is_server
from dura.base.system.files.files import REPORTS_TOUCHES
from dura.errors import CommitUnknown, StoreBusy
from dura.store.claim_state.held_claim import claim_of
from dura.store.claims.settle_and_claim import Turn, claimed_task
from dura.workers.aio.async_runs import AsyncRuns
from dura.workers.aio.async_store_calls import StoreCalls
from dura.workers.pool_state import PoolState
from dura.workers.worker import Worker, default_worker_id
from support.processes.waiting import wait_until
from support.stores.pools import hurry
from support.stores.stores import rows

pytestmark = pytest.mark.server


class Backlog:
    """Async tasks that wait for `may_end`, and the sizes of the batches in which they were claimed."""

    def __init__(self, engine, path):
        self.engine, self.app = engine, Dura(path)
        self.app.use(engine)
        self.begun, self.batches, self.may_end = [], [], threading.Event()
        self.write_batch, self._try_writes = self.write, engine.database.try_writes

        @self.app.task
        async def fetch(number: int) -> None:
            self.begun.append(number)
            while not self.may_end.is_set():
                await asyncio.sleep(0.05)

    def try_writes(self, requests, meanwhile):
        if isinstance(turn := requests[0].argument, Turn) and turn.settlement is None:
            self.write_batch(requests, meanwhile)
            self.batches.append(sum(bool(each.error is None and each.result.claim) for each in requests))
        else:
            self._try_writes(requests, meanwhile)

    def write(self, requests, meanwhile):
        """Commit a batch. On a slow server, a single attempt may give up waiting for a lock."""

        def is_written():
            for each in requests:
                each.error = None
            self._try_writes(requests, meanwhile)
            return requests[0].error is None

        wait_until(is_written)

    def spawn(self, numbers, **options):
        self.engine.spawn_many([{"name": "fetch", "params": {"number": each}, **options} for each in numbers])

    def counts(self):
        return self.engine.task_counts_by_name_and_state()["fetch"]

    @contextmanager
    def running(self, count, *, slots):
        """Run a pool, and enter the block when so many tasks have begun."""
        with self.app.workers(1, concurrency=slots):
            try:
                wait_until(lambda: len(self.begun) >= count)
                yield
            finally:
                self.may_end.set()


@pytest.fixture
def pools(monkeypatch):
    """The `AsyncRuns` of each call of `claim_more`, which here returns only after the last batch."""
    pools, claim_more = [], AsyncRuns.claim_more

    def claim_and_wait(runs):
        async def until_claimed():
            while runs._call._is_writing:
                await asyncio.sleep(0.001)

        pools.append(runs)
        claim_more(runs)
        asyncio.run_coroutine_threadsafe(until_claimed(), runs.loop()).result(60)

    monkeypatch.setattr(AsyncRuns, "claim_more", claim_and_wait)
    return pools


@pytest.fixture
def backlog(engine, path, pools, monkeypatch):
    hurry(monkeypatch)
    backlog = Backlog(engine, path)
    monkeypatch.setattr(engine.database, "try_writes", backlog.try_writes)
    return backlog


def test_batches_at_most_double_the_runs_of_a_pool_and_end_with_its_slots(backlog):
    backlog.spawn(range(30))
    with backlog.running(20, slots=20):
        assert backlog.batches == [2, 4, 8, 4]
        assert backlog.counts() == {"running": 20, "pending": 10}
        backlog.may_end.set()
        wait_until(lambda: backlog.counts() == {"completed": 30})
    assert sorted(backlog.begun) == list(range(30))


def test_a_pool_that_has_just_ended_a_burst_claims_the_next_one_in_one_batch(backlog, pools, monkeypatch):
    monkeypatch.setattr("dura.workers.aio.async_claims._RECENT_SECONDS", 3600)
    monkeypatch.setattr(backlog.engine.database, "work_bell", lambda: None)
    backlog.spawn(range(10))
    with backlog.running(10, slots=30):
        backlog.may_end.set()
        wait_until(lambda: not pools[0].tasks())
        backlog.may_end.clear()
        backlog.spawn(range(10))
        wait_until(lambda: len(backlog.begun) == 20)
        # It claims two runs singly first, or one if it has not looked in between.
        assert backlog.batches in ([2, 4, 2, 8], [2, 4, 2, 9])


@pytest.fixture
def only_rings(backlog, monkeypatch):
    """A pool with one run, whose worker claims nothing more."""
    if is_server(backlog.engine.db_path) or not REPORTS_TOUCHES:
        pytest.skip("Only a file on Linux has a bell.")
    backlog.spawn([0])
    with backlog.running(1, slots=20):
        monkeypatch.setattr(backlog.engine, "claim_next", lambda _: None)
        wait_until(lambda: len(backlog.engine.database.work_signals[0]) == 1)  # Its last claim is over.
        yield


@pytest.mark.usefixtures("only_rings")
def test_the_loop_claims_a_burst_after_its_ring_but_at_most_doubles_its_runs(backlog):
    backlog.spawn(range(1, 30))
    wait_until(lambda: len(backlog.begun) == 20)
    assert backlog.batches == [1, 2, 4, 8, 4]


@pytest.mark.usefixtures("only_rings")
def test_a_ring_takes_no_write_lock_for_runs_that_the_loop_cannot_claim(backlog, engine):
    engine.pause_queue("paused")
    backlog.spawn([1], queue="paused")
    backlog.spawn([2])
    wait_until(lambda: backlog.begun == [0, 2])
    assert backlog.batches == [1]


def test_batches_follow_priorities_across_queues_and_keep_their_limits(backlog, engine):
    engine.limit_queue("limited", 3)
    engine.pause_queue("paused")
    backlog.spawn(range(100, 105), queue="paused", priority=99)
    backlog.spawn(range(200, 205), queue="limited", priority=50)
    for number in range(12):
        backlog.spawn([number], queue="ab"[number % 2], priority=number)
    with backlog.running(10, slots=10):
        assert backlog.batches == [2, 4, 2]
        assert sorted(backlog.begun) == [*range(5, 12), 200, 201, 202]


def test_a_batch_ends_before_an_ordinary_run_and_frees_its_other_slots(backlog):
    @backlog.app.task
    def mail() -> int:
        return backlog.counts()["running"]

    backlog.spawn(range(7), priority=2)
    handle = mail.options(priority=1).spawn()
    backlog.spawn(range(7, 12))
    with backlog.running(12, slots=12):
        assert handle.result(timeout=60) == 7
        assert backlog.batches[:2] == [2, 3]


@pytest.mark.parametrize("error", [StoreBusy, CommitUnknown])
def test_a_failed_batch_loses_neither_runs_nor_slots(backlog, path, error):
    def fail(requests, meanwhile):
        if error is CommitUnknown:
            backlog.write(requests, meanwhile)
        for each in requests:
            each.error = error("no answer", path=str(path))

    backlog.write_batch = fail
    backlog.spawn(range(5))
    with backlog.running(5, slots=5):
        assert set(backlog.batches) == {0}
    assert sorted(backlog.begun) == list(range(5))


@pytest.mark.parametrize("is_lost", [False, True], ids=["late", "lost"])
def test_a_successor_is_given_back_only_if_its_answer_is_lost(backlog, engine, path, monkeypatch, is_lost):
    workers, tokens, may_answer = [], [], threading.Event()
    start, wait_for_claims = AsyncRuns.start, AsyncRuns.wait_for_claims

    def answer_late(requests, meanwhile):
        backlog.write(requests, meanwhile)
        if not tokens:
            tokens.append(requests[0].result.claim.claim_token)
            workers[0].note_unknown_claim()  # As after an earlier answer that was lost.
            workers[0]._pool_state.signal.notify()
            wait_until(lambda: may_answer.is_set() or held_tokens() != tokens)
            if is_lost:
                requests[0].error = CommitUnknown("no answer", path=str(path))

    def held_tokens():
        return [token for (token,) in rows(path, "SELECT claim_token FROM runs WHERE state = 'running'")]

    monkeypatch.setattr(engine.database, "try_writes", answer_late)
    monkeypatch.setattr(AsyncRuns, "claim_more", lambda *_: None)
    monkeypatch.setattr(AsyncRuns, "start", lambda *given: workers.append(given[-1]) or start(*given))
    monkeypatch.setattr(AsyncRuns, "wait_for_claims", lambda runs: may_answer.set() or wait_for_claims(runs))
    backlog.spawn(range(2))
    with backlog.running(1, slots=1):
        backlog.may_end.set()
        wait_until(lambda: backlog.counts() == {"completed": 2})
    assert backlog.begun == [0, 1]


@pytest.mark.parametrize("mishap", ["another answer is lost", "the store is busy"])
def test_a_worker_looks_for_unreceived_claims_again(engine, path, monkeypatch, mishap):
    options = PoolState(engine=engine, handlers={})
    worker, looks = Worker(options, worker_id=default_worker_id("w"), max_priority=None), []

    def look(connection, worker_id):
        looks.append(worker_id)
        if len(looks) == 1:
            if mishap == "the store is busy":
                raise StoreBusy("no answer", path=str(path))
            worker.note_unknown_claim()
        return []

    monkeypatch.setattr("dura.workers.worker.unreceived_claims", look)
    worker.note_unknown_claim()
    for _ in range(3):
        with suppress(StoreBusy):
            worker._settle_and_claim()
    assert len(looks) == 2


def test_a_worker_leaves_a_claim_that_is_on_its_way_to_another_pool_with_its_id(engine, monkeypatch):
    stop, calls, same_id = threading.Event(), [], default_worker_id("w")
    handlers = {"job": lambda *_: stop.set()}
    first, second = (
        Worker(
            PoolState(engine=engine, handlers=handlers, stop_event=stop),
            worker_id=same_id,
            max_priority=None,
        )
        for _ in range(2)
    )

    def receive_late(*given):
        calls.append(given)
        if len(calls) == 1:
            second.note_unknown_claim()
            second._settle_and_claim()
        return claimed_task(*given)

    monkeypatch.setattr("dura.store.claims.settle_and_claim.claimed_task", receive_late)
    engine.spawn_task(name="job", params=None)
    first.work()
    assert second.task is None
    assert engine.task_counts_by_state() == {"completed": 1}


@pytest.mark.parametrize(("slots", "on_server"), [(20, [20]), (99, [50, 49])])
def test_a_server_gets_the_writes_of_many_runs_in_halves(engine, monkeypatch, slots, on_server):
    calls, sizes = StoreCalls(engine.database, slots), []
    monkeypatch.setattr(engine.database, "try_writes", lambda requests, _: sizes.append(len(requests)))

    async def write():
        await calls.write(None, lambda _: True, None)

    async def write_all():
        await asyncio.gather(*[write() for _ in range(slots)])

    asyncio.run(write_all())
    calls.shutdown(60)
    assert sizes == (on_server if is_server(engine.db_path) else [slots])


def test_a_commit_without_new_work_is_signalled_only_beside_an_ordinary_run(engine):
    options = PoolState(engine=engine, handlers={})
    options.workers.add(worker := Worker(options, worker_id="w", max_priority=None))
    engine.spawn_task(name="job", params=None)
    task = engine.claim_task(worker_id="w")
    options.executing.add(claim_of(engine.database, task))
    options.note_commit()
    assert options.signal.version == 0
    worker.task = task
    options.note_commit()
    assert options.signal.version == 1


def test_a_batch_that_is_claimed_as_the_pool_stops_is_given_back_unbegun(backlog, pools):
    claimed = threading.Event()

    def until_the_stop(requests, meanwhile):
        backlog.write(requests, meanwhile)
        claimed.set()
        wait_until(pools[0]._pool_state.stop_event.is_set)

    backlog.write_batch = until_the_stop
    backlog.spawn(range(4))
    with backlog.running(2, slots=4):
        assert claimed.wait(60)
    assert (sorted(backlog.begun), backlog.batches) == ([0, 1], [2])
    assert backlog.counts() == {"completed": 2, "pending": 2}


def test_runs_that_have_lost_their_process_are_claimed_one_by_one(backlog, engine, clock):
    backlog.spawn(range(6))
    for _ in range(6):
        assert engine.claim_task(worker_id="dead")
    clock.advance(3600)
    with backlog.running(6, slots=6):
        assert backlog.batches == []
