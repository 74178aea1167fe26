"""Pools of an application with a retention clean up by themselves."""

import threading
from datetime import timedelta
from typing import Any

import pytest

from dura import Context, Dura, DurableEngine, InvalidValue, Rate
from dura.app.periodic_jobs import Cleaner
from dura.store.maintenance import delete_expired, delete_in_batches
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, dump, rows, trace

pytestmark = [pytest.mark.core, pytest.mark.server]

DAY = timedelta(days=1)


def end_tasks(engine: DurableEngine, how_many: int) -> None:
    for _ in range(how_many):
        engine.cancel_task(engine.spawn_task(name="job", params=None).task_id)


def tasks(path: Address) -> int:
    return int(rows(path, "SELECT count(*) FROM tasks")[0][0])


@pytest.mark.parametrize(("kept", "left"), [(None, 3), ("30d", 2)])
def test_only_old_tasks_that_nobody_needs_are_removed(sandbox: Sandbox, kept: str | None, left: int) -> None:
    app = Dura("app.db", retention=kept)

    @app.task
    def child() -> None: ...

    @app.task
    def parent(ctx: Context) -> None:
        child.spawn()
        ctx.sleep("long", 100 * DAY)

    child.spawn()
    parent.spawn()
    sandbox.advance(days=29)
    assert tasks(app.engine.db_path) == 3
    sandbox.advance(days=2)
    assert tasks(app.engine.db_path) == left


def test_cleanup_removes_calls_once_they_no_longer_count_for_their_rate(sandbox: Sandbox, app: Dura) -> None:
    @app.task(rate=Rate("crm", 5, per=60))
    def call() -> None: ...

    call.spawn().result()
    for left in (1, 0):
        assert Cleaner(app.engine, DAY).has_work() is not bool(left)
        app.engine.cleanup()
        assert len(rows(app.engine.db_path, "SELECT 1 FROM dura_rate_slots")) == left
        sandbox.advance(70)


def test_a_cleaner_only_reads_while_there_is_nothing_to_remove(engine: DurableEngine) -> None:
    end_tasks(engine, 1)
    engine.emit_event(event_name="young")
    statements = list[str]()
    trace(engine, statements.append)
    statements.clear()
    assert Cleaner(engine, DAY).turn(bool) == 600
    assert statements
    assert not any(each in ("BEGIN", "BEGIN IMMEDIATE") or "begin_writing" in each for each in statements)


def test_other_pools_leave_a_cleanup_alone_until_its_lease_has_expired(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delete_in_batches, "BATCH", 1)
    end_tasks(engine, 3)
    clock.advance(2 * 86_400)

    def hangs() -> bool:
        if tasks(path) == 2:
            before = dump(path)
            Cleaner(engine, DAY).turn(bool)
            assert dump(path) == before
            clock.advance(61)
            Cleaner(engine, DAY).turn(bool)
            raise SystemExit
        return False

    with pytest.raises(SystemExit):
        Cleaner(engine, DAY).turn(hangs)
    assert tasks(path) == 0


def test_other_pools_continue_the_cleanup_of_one_that_stops(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delete_in_batches, "BATCH", 1)
    end_tasks(engine, 3)
    clock.advance(2 * 86_400)
    Cleaner(engine, DAY).turn(lambda: tasks(path) < 3)
    assert tasks(path) == 2
    Cleaner(engine, DAY).turn(bool)
    assert tasks(path) == 0


def test_a_long_cleanup_renews_its_lease(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delete_in_batches, "BATCH", 1)
    end_tasks(engine, 4)
    clock.advance(2 * 86_400)
    expected = 4

    def slowly() -> bool:
        nonlocal expected
        if tasks(path) < expected:
            expected -= 1
            clock.advance(40)
            assert engine.database.read(delete_expired.leased_until) > engine.database.now()
        return False

    Cleaner(engine, DAY).turn(slowly)
    assert tasks(path) == 0


def test_workers_clean_up_and_leave_no_thread(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    end_tasks(engine, 2)
    clock.advance(2 * 86_400)
    app = Dura(path, retention=DAY)
    app.use(engine)
    app.task(name="job")(lambda: None)
    with app.workers(1):
        wait_until(lambda: not tasks(path))
    wait_until(lambda: "dura-cleanup" not in [thread.name for thread in threading.enumerate()])


@pytest.mark.parametrize(
    ("kept", "message"),
    [
        (30, "'30d' for days"),
        ("90", "'90d' for days"),
        (0, "more than 0"),
        (-DAY, "more than 0"),
        ("long", "retention"),
    ],
)
def test_a_retention_that_cannot_be_meant_is_refused(kept: Any, message: str) -> None:
    with pytest.raises(InvalidValue, match=message):
        Dura("app.db", retention=kept)
