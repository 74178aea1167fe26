"""The function of a cancelled task holds its slot until it returns or its process ends, for ten seconds at most."""

import asyncio
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from dura import Context, Dura, DurableEngine, Every, Limit, process_task
from dura.app import start_pools
from dura.cli.entry_point import main
from dura.store.scheduling import concurrency_limits, schedules
from dura.workers.background.periodic_jobs import SlotKeeper
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool import prepare_pool
from dura.workers.processes.supervisor_protocol import Supervision
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.pools import hurry

pytestmark = pytest.mark.server

SITE = Limit('site "é"')


@pytest.fixture
def app(engine: DurableEngine, path: Any, monkeypatch: pytest.MonkeyPatch) -> Dura:
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)
    return app


class Site:
    """Publishes versions. The first call hangs until it is let go. The clock stands still, so only the test ends the ten seconds."""

    def __init__(self, app: Dura, kind: str = "ordinary", **options: Any) -> None:
        self.events: list[str] = []
        self.go = threading.Event()
        self._app, self.stop = app, threading.Event()

        def ordinary(version: int) -> None:
            self._publish(version)

        def with_context(ctx: Context, version: int) -> None:
            ctx.step("publish", self._publish, version)

        async def cleaning_up(version: int) -> None:
            published = asyncio.ensure_future(asyncio.to_thread(self._publish, version))
            try:
                await asyncio.shield(published)
            finally:
                await published

        function = {"ordinary": ordinary, "context": with_context, "async": cleaning_up}[kind]
        self.publish: Any = app.task(**(options or {"limit": SITE}))(function)

    def _publish(self, version: int) -> None:
        self.events.append(f"begin {version}")
        if len(self.events) == 1:
            self.go.wait(600)
        self.events.append(f"end {version}")

    @contextmanager
    def cancelled(self, supervision: Supervision | None = None) -> Iterator[Any]:
        """Run a pool, and cancel the first version while it hangs there. Yields its handle."""
        old = self.publish.spawn(1)
        with self.hanging(supervision):
            self._app.engine.cancel_task(old.task_id, undo=False)
            yield old

    @contextmanager
    def hanging(self, supervision: Supervision | None = None) -> Iterator[None]:
        """Run a pool, in which the first call hangs."""
        options = start_pools.new_pool_state(
            self._app, stop_event=self.stop, poll_interval=0.02, concurrency=5, supervision=supervision
        )
        pool = threading.Thread(
            target=prepare_pool(options, 2, handle_signals=False, shutdown_grace_secs=600)
        )
        pool.start()
        try:
            wait_until(lambda: self.events and self._is_registered())
            yield
        finally:
            self.go.set()
            self.stop.set()
            pool.join()

    def _is_registered(self) -> bool:
        return bool(
            self._app.engine.database.read(lambda store: store.execute("SELECT 1 FROM dura_pools").fetchall())
        )


def held(app: Dura) -> list[concurrency_limits.HeldSlot]:
    return app.engine.database.read(concurrency_limits.held_slots)


def look_as_another_pool(app: Dura) -> None:
    SlotKeeper(start_pools.new_pool_state(app)).turn()


@pytest.mark.parametrize("kind", ["ordinary", "context", "async"])
def test_the_next_task_begins_when_the_cancelled_function_has_returned(app: Dura, kind: str) -> None:
    site = Site(app, kind)
    with site.cancelled() as old:
        new = site.publish.spawn(2)
        look_as_another_pool(app)
        assert (old.status(), new.status()) == ("cancelled", "sleeping")
        assert app.engine.check() == ()
        site.go.set()
        new.result(60)
    assert site.events == ["begin 1", "end 1", "begin 2", "end 2"]


def test_a_requeued_task_waits_for_its_own_old_function(app: Dura, path: Any, capsys: Any) -> None:
    site = Site(app)
    with site.cancelled() as old:
        app.engine.requeue_task(old.task_id)
        assert old.status() == "sleeping"
        assert main(["why", str(path), old.task_id, "--json"]) == 0
        said = json.loads(capsys.readouterr().out)
        assert [(each["cause"], each["note"]) for each in said["why"]] == [("key", old.task_id)]
        assert "whose function has not returned yet" in said["text"]
        site.go.set()
        old.result(60)
    assert site.events == ["begin 1", "end 1"] * 2


def test_the_slot_outlasts_a_cleanup_of_its_task(app: Dura, path: Any) -> None:
    site = Site(app)
    with site.cancelled():
        new = site.publish.spawn(2)
        assert main(["cleanup", str(path), "--filter", "state:cancelled", "--yes"]) == 0
        assert (new.status(), app.engine.check()) == ("sleeping", ())
        site.go.set()
        new.result(60)


def test_a_pool_that_drains_frees_the_slot(app: Dura) -> None:
    site = Site(app)
    with site.cancelled():
        new = site.publish.spawn(2)
        site.stop.set()
    assert new.status() == "pending"


@pytest.mark.parametrize("seconds", [1, -3600], ids=["ten seconds", "the clock is set back"])
def test_a_function_that_hangs_loses_the_slot(app: Dura, clock: ManualClock, seconds: int) -> None:
    site = Site(app)
    with site.cancelled():
        new = site.publish.spawn(2)
        clock.advance(9)
        look_as_another_pool(app)
        assert new.status() == "sleeping"
        clock.advance(seconds)
        new.result(60)
        assert site.events == ["begin 1", "begin 2", "end 2"]


@pytest.mark.session
def test_the_slot_is_free_when_the_process_has_ended(app: Dura, engine: DurableEngine) -> None:
    site, lock = Site(app), engine.database.pool_lock()
    worker = f"host:7:worker_0{lock.suffix}"
    try:
        old, new = site.publish.spawn(1), site.publish.spawn(2)
        claim(engine, worker_id=worker)
        old.cancel()
        look_as_another_pool(app)
        assert new.status() == "sleeping"
    finally:
        lock.release()
    wait_until(lambda: look_as_another_pool(app) or new.status() == "pending")


def test_a_worker_with_an_id_of_its_own_holds_the_slot_too(app: Dura, engine: DurableEngine) -> None:
    site = Site(app)
    Registration(start_pools.new_pool_state(app), ["mine é"], "").renew()
    old, new = site.publish.spawn(1), site.publish.spawn(2)
    task = claim(engine, worker_id="mine é")
    old.cancel()
    assert new.status() == "sleeping"
    site.go.set()
    process_task(engine, handlers=app.handlers(), task=task)
    assert new.status() == "pending"


def test_a_program_that_claims_runs_itself_holds_no_slot(app: Dura, engine: DurableEngine) -> None:
    site = Site(app)
    old, new = site.publish.spawn(1), site.publish.spawn(2)
    claim(engine)
    old.cancel()
    assert new.status() == "pending"


def test_a_supervised_process_keeps_the_slot_and_asks_to_be_replaced_once_that_is_wanted(
    app: Dura, clock: ManualClock
) -> None:
    site, supervision = Site(app), Supervision(30, lambda _: None)
    with site.cancelled(supervision) as old:
        for _ in range(3):
            clock.advance(6)
            wait_until(lambda: [each.renewed_at for each in held(app)] == [app.engine.database.now()])
        assert not supervision.abandoned
        new = site.publish.spawn(2)
        wait_until(lambda: supervision.abandoned)
        assert [each.task_id for each in supervision.abandoned.values()] == [old.task_id]
        assert new.status() == "sleeping"
        site.go.set()
        new.result(60)
        wait_until(lambda: not supervision.abandoned)


class Sync:
    """A schedule that skips, whose first task hangs."""

    def __init__(self, app: Dura, clock: ManualClock, kind: str = "ordinary") -> None:
        self._app, self._clock = app, clock
        self.site = Site(app, kind, deadline=60)
        app.add_schedule("sync", Every(1, overlap="skip"), self.site.publish, 1)
        (self.first,) = self.tasks_after(1)

    def tasks_after(self, seconds: int) -> list[str]:
        """Let time pass, serve the schedule, and return its tasks."""
        self._clock.advance(seconds)
        database = self._app.engine.database
        database.write(lambda tx: schedules.spawn_due(tx, "sync"))
        schedule = database.read(partial(schedules.read, name="sync"))
        assert schedule is not None
        return [each["task_id"] for each in schedule.recent]

    def end_first(self, how: str) -> None:
        if how == "deadline":
            self._clock.advance(60)
        else:
            self._app.engine.cancel_task(self.first, undo=False)
        wait_until(lambda: self.site.publish.handle(self.first).status() in ("failed", "cancelled"))


@pytest.mark.parametrize(
    ("how", "kind"),
    [("deadline", "ordinary"), ("cancel", "ordinary"), ("cancel", "async")],
)
def test_a_schedule_skips_until_the_function_of_its_ended_task_returns(
    app: Dura, clock: ManualClock, how: str, kind: str
) -> None:
    sync = Sync(app, clock, kind)
    with sync.site.hanging():
        sync.end_first(how)
        assert sync.tasks_after(9) == [sync.first]
        sync.site.go.set()
        wait_until(lambda: not held(app))
        assert len(sync.tasks_after(1)) == 2


def test_a_function_that_hangs_stops_its_schedule_for_ten_seconds(app: Dura, clock: ManualClock) -> None:
    sync = Sync(app, clock)
    with sync.site.hanging():
        sync.end_first("deadline")
        assert len(sync.tasks_after(10)) == 2


@pytest.mark.parametrize("how", ["deadline", "cancel"])
def test_a_schedule_waits_for_a_supervised_process_which_asks_to_be_replaced(
    app: Dura, clock: ManualClock, how: str
) -> None:
    sync, supervision = Sync(app, clock), Supervision(30, lambda _: None)
    with sync.site.hanging(supervision):
        sync.end_first(how)
        for _ in range(3):
            assert sync.tasks_after(6) == [sync.first]
            wait_until(lambda: [each.renewed_at for each in held(app)] == [app.engine.database.now()])
        wait_until(lambda: supervision.abandoned)
