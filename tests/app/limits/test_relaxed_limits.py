"""A raised or removed limit reaches the backlog once all living pools have it, and an old worker opens no lock."""

import threading
from contextlib import closing

import pytest

from dura import Context, Dura, Limit
from dura.app.limit_follower import LimitFollower, limits_of
from dura.store.claims.pool_registry import SILENT_SECONDS
from dura.store.scheduling import declared_limits
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.pools import hurry
from support.stores.stores import plain

pytestmark = pytest.mark.server

LOCK, FOUR = Limit("crm"), Limit("crm", 4)

relaxations = pytest.mark.parametrize(("limit", "free"), [(FOUR, 4), (None, 6)], ids=["raised", "removed"])


class Release:
    """One version of a program. Its pools register and follow the limits, but claim nothing."""

    def __init__(self, engine, clock, limit, name="export", **options):
        self.app, self._clock = Dura(engine.db_path), clock
        self.app.use(engine)

        @self.app.task(name=name, limit=limit, **options)
        def export(ctx: Context, number: int) -> None: ...

        self.export = export

    def spawn(self, count=6):
        self._clock.advance(1)
        return [self.export.spawn(number) for number in range(count)]

    def start(self):
        self._clock.advance(1)
        engine = self.app.engine
        self.follower = LimitFollower(engine.database, limits_of(self.app.tasks))
        self.follow()
        self.pool = Registration(PoolState(engine=engine, handlers=self.app.handlers()), ["worker"], "")
        self.pool.renew()
        return self

    def follow(self):
        while self.follower.turn() is not None:
            pass


@pytest.fixture
def release(engine, clock):
    return lambda *args, **options: Release(engine, clock, *args, **options)


def pending(handles):
    """The number of pending tasks, which must be the earliest ones."""
    states = [each.status() for each in handles]
    assert states == sorted(states)
    return states.count("pending")


@relaxations
@pytest.mark.parametrize("only_running", [False, True])
def test_the_backlog_follows_in_its_order_across_pages(release, monkeypatch, limit, free, only_running):
    monkeypatch.setattr(declared_limits, "PAGE", 2)
    backlog = release(Limit("crm", only_running=only_running)).spawn()
    release(limit).start()
    assert pending(backlog) == free


@pytest.mark.parametrize("limit", [None, FOUR], ids=["no limit", "the same limit"])
def test_a_backlog_without_stricter_limits_is_not_read_in_pages(release, monkeypatch, limit):
    monkeypatch.setattr(declared_limits, "PAGE", 2)
    first = release(limit)
    first.spawn()
    assert LimitFollower(first.app.engine.database, limits_of(first.app.tasks)).turn() is None


@relaxations
@pytest.mark.parametrize("end", ["stops", "dies"])
def test_the_backlog_follows_only_when_the_last_old_pool_has_ended(release, clock, limit, free, end):
    old = release(LOCK).start()
    backlog = old.spawn()
    new = release(limit).start()
    new.follow()
    assert pending(backlog) == 1
    if end == "stops":
        old.pool.stop()
    else:
        clock.advance(SILENT_SECONDS + 1)
    new.follow()
    assert pending(backlog) == free


@relaxations
def test_a_pool_that_is_killed_on_its_way_leaves_the_rest_to_the_next(release, monkeypatch, limit, free):
    monkeypatch.setattr(declared_limits, "PAGE", 2)
    backlog, new = release(LOCK).spawn(), release(limit)
    assert LimitFollower(new.app.engine.database, limits_of(new.app.tasks)).turn() == 0
    assert pending(backlog) == 2
    new.start()
    assert pending(backlog) == free


@relaxations
def test_delayed_tasks_and_those_of_a_former_name_follow_too(release, engine, clock, limit, free):
    old = release(LOCK)
    backlog = [old.export.options(delay=60).spawn(number) for number in range(6)]
    release(limit, name="renamed", was="export").start()
    clock.advance(60)
    claim(engine)
    assert pending(backlog[1:]) == free - 1


@relaxations
@pytest.mark.parametrize("old_pool_returns", [False, True])
def test_tasks_that_had_ended_follow_when_they_are_requeued(release, engine, limit, free, old_pool_returns):
    old = release(LOCK)
    backlog = old.spawn()
    for each in backlog:
        each.cancel()
    release(limit).start()
    if old_pool_returns:
        old.start()
    for each in backlog:
        engine.requeue_task(each.task_id)
    assert pending(backlog) == (1 if old_pool_returns else free)


def test_a_pool_has_its_limit_under_a_former_name_too(release):
    old, new = release(LOCK).start(), release(FOUR, name="renamed", was="export")
    backlog = old.spawn()
    new.start()
    old.pool.stop()
    new.follow()
    assert pending(backlog) == 4


@pytest.mark.parametrize("limit", [FOUR, None], ids=["lowered", "added"])
@pytest.mark.parametrize("meanwhile", ["nothing", "the rows of pools are deleted", "a new pool runs alone"])
def test_the_restart_of_an_old_worker_opens_no_lock(release, path, clock, limit, meanwhile):
    old, new = release(limit).start(), release(LOCK)
    old.pool.stop()
    backlog = new.spawn()
    if meanwhile == "the rows of pools are deleted":
        clock.advance(8 * 86_400)
        with plain(path) as store:
            store.execute("DELETE FROM dura_pools")
    elif meanwhile == "a new pool runs alone":
        new.start().pool.stop()
        clock.advance(86_000)
    old.start().follow()
    assert pending(backlog) == 1


@relaxations
def test_tasks_that_were_spawned_after_the_first_new_pool_keep_their_limit(release, limit, free):
    old = release(Limit("crm:{number}")).start()
    new = release(limit and Limit("crm:{number}", 4)).start()
    late = old.spawn(1) + old.spawn(1)
    old.pool.stop()
    new.pool.stop()
    new.start()
    assert pending(late) == 1


@relaxations
def test_a_limit_is_new_again_a_day_after_it_was_replaced(release, clock, limit, free):
    release(limit).start().pool.stop()
    strict = release(LOCK).start()
    clock.advance(86_400)
    backlog = strict.spawn()
    strict.pool.stop()
    release(limit).start()
    assert pending(backlog) == free


@pytest.mark.parametrize(
    ("before", "after", "has_run", "free"),
    [
        ("crm", "crm:{number}", False, 1),
        ("crm", "{number}", True, 1),
        ("crm:{number}", "crm:{number}", True, 4),
        ("crm:{number}", "crm:{number}", False, 4),
    ],
)
def test_a_count_is_raised_only_for_the_same_key(release, before, after, has_run, free):
    old = release(Limit(before))
    if has_run:
        old.start().pool.stop()
    backlog = [old.export.spawn(7) for _ in range(6)]
    release(Limit(after, 4)).start()
    assert pending(backlog) == free


def test_another_task_with_the_same_key_keeps_its_lock(release):
    loads, keeps = release(LOCK, name="load").spawn(3), release(LOCK, name="keep").spawn(3)
    release(None, name="load").start()
    assert (pending(loads), pending(keeps)) == (3, 0)
    loads[0].cancel()
    assert pending(keeps) == 1


def test_a_pool_that_declares_no_limits_counts_as_an_old_one(release, engine):
    Registration(PoolState(engine=engine, handlers={"export": print}), ["other"], "").renew()
    backlog = release(LOCK).spawn()
    release(None).start()
    assert pending(backlog) == 1


def test_a_pool_writes_nothing_while_it_waits_and_reads_nothing_when_it_is_done(release, engine, monkeypatch):
    def forbid(patched, method):
        patched.setattr(
            type(engine.database), method, lambda *_, **__: pytest.fail(f"it has called {method}")
        )

    old, new = release(LOCK).start(), release(FOUR).start()
    with monkeypatch.context() as patched:
        forbid(patched, "write")
        new.follow()
    old.pool.stop()
    new.follow()
    with monkeypatch.context() as patched:
        forbid(patched, "write")
        LimitFollower(engine.database, new.follower.limits).turn()
        forbid(patched, "read")
        new.follow()


@pytest.mark.parametrize("damage", ["{", "7", '[{"limit": 3}]'])
def test_damaged_declarations_are_written_anew(release, path, damage):
    old = release(LOCK).start()
    backlog = old.spawn()
    old.pool.stop()
    with plain(path) as store:
        store.execute("UPDATE dura_definitions SET limits = ?", (damage,))
    release(FOUR).start()
    assert pending(backlog) == 4


def test_real_workers_run_the_backlog_together(path, ready_store, monkeypatch):
    hurry(monkeypatch)
    together, (old, new) = threading.Barrier(4), (Dura(path), Dura(path))
    export = old.task(lambda: None, name="export", limit=LOCK)
    new.task(lambda: together.wait(60), name="export", limit=FOUR)
    with closing(old.engine), closing(new.engine):
        backlog = [export.spawn() for _ in range(8)]
        with new.workers(4):
            wait_until(lambda: all(each.status() == "completed" for each in backlog))
        assert new.engine.check() == ()
