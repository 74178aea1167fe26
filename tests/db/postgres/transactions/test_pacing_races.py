"""Rates and debouncing while an application's transaction is open."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dura import Debounce, Dura, DurableEngine
from dura.store.scheduling import rate_limits
from dura.store.steps.checkpoints import Holder
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import own_connection

pytestmark = pytest.mark.server


@pytest.fixture
def app(path: str, clock: ManualClock) -> Iterator[Dura]:
    app = Dura(path)

    @app.task(debounce=Debounce("build", 10))
    def build(commit: int) -> None: ...

    with closing(DurableEngine(path, clock=clock)) as engine:
        app.use(engine)
        yield app
        assert engine.check() == ()


@pytest.mark.parametrize("is_pending", [False, True])
@pytest.mark.parametrize("commits", [False, True])
def test_a_due_task_does_not_begin_while_a_transaction_replaces_its_arguments(
    app: Dura, path: str, clock: ManualClock, is_pending: bool, commits: bool
) -> None:
    first = app.tasks["build"].spawn(1)
    if is_pending:
        app.engine.wake_task(first.task_id)
    clock.advance(10)
    with closing(own_connection(path)) as connection:
        assert app.using(connection).spawn(app.tasks["build"], 2).task_id == first.task_id
        assert app.engine.claim_task(worker_id="w") is None
        (connection.commit if commits else connection.rollback)()
    clock.advance(10)
    task = app.engine.claim_task(worker_id="w")
    assert task is not None
    assert task.params == {"commit": 2 if commits else 1}


@pytest.mark.parametrize("commits", [False, True])
def test_a_spawn_waits_for_the_transaction_that_begins_a_burst(app: Dura, path: str, commits: bool) -> None:
    def spawn() -> tuple[bool, object]:
        with closing(app.engine):
            handle = app.tasks["build"].spawn(2)
            return handle.created, handle.info().params

    with ThreadPoolExecutor(1) as threads, closing(own_connection(path)) as connection:
        app.using(connection).spawn(app.tasks["build"], 1)
        second = threads.submit(spawn)
        waiting = (
            "SELECT 1 FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))"
        )
        wait_until(lambda: connection.execute(waiting).fetchone())
        (connection.commit if commits else connection.rollback)()
        assert second.result() == (not commits, {"commit": 2})


def test_a_locked_task_does_not_hold_up_the_turns_of_others(app: Dura, path: str, clock: ManualClock) -> None:
    engine = app.engine

    def ask(per: float) -> str:
        engine.spawn_task(name="fetch", params=None)
        task = engine.claim_task(worker_id="w", timeout_secs=1e6)
        assert task is not None
        holder, demand = (
            Holder(task.run_id, task.claim_token or 0, False),
            rate_limits.Demand("api", 1, per, 1),
        )
        engine.database.write(lambda tx: rate_limits.start_or_park(tx, holder, demand, 0))
        return task.task_id

    _, locked, behind = (ask(3600) for _ in range(3))
    with closing(own_connection(path)) as connection:
        schema = path.partition("&schema=")[2]
        connection.execute(f"SELECT FROM {schema}.tasks WHERE task_id = %s FOR UPDATE", (locked,))
        ask(1)
    clock.advance(3)
    task = engine.claim_task(worker_id="w")
    assert task is not None
    assert task.task_id == behind
