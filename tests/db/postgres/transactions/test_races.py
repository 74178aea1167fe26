"""The rules hold with many writers. Each engine stands for a process: it has its own connections and its own write queue."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Final

import pytest

from dura import ActionRefused, ClaimedTask, Context, Dura, DurableEngine, GiveUp, StoreBusy, process_task
from dura.db.postgres.row_locks import ServerTransaction
from dura.db.settlement import Settlement
from dura.db.transaction import Transaction
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.fencing import NO_LONGER_HELD
from dura.store.scheduling import schedules
from dura.store.steps.checkpoints import Holder
from dura.store.undo import stop_descendants
from simulations.reference_model.families import PARTS, Program
from simulations.reference_model.limits import spawn_limited
from support.postgres.pools import HOUR, spawn
from support.processes.scheduling import scheduled
from support.processes.threads import together
from support.processes.waiting import wait_until
from support.runner.searching import SOAK
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import rows

pytestmark = pytest.mark.server

ROUNDS: Final = 300 if SOAK else 10

Engines = list[DurableEngine]


@pytest.fixture
def engines(engine: DurableEngine, path: str, clock: ManualClock) -> Engines:
    return [engine, *(DurableEngine(path, clock=clock) for _ in range(3))]


def on_each[R](engines: Engines, call: Callable[[DurableEngine], R]) -> list[R]:
    """Make a call twice on each engine, all at once."""
    results: list[R] = []
    together(*(partial(lambda each: results.append(call(each)), each) for each in engines * 2))
    return results


def overlap(engine: DurableEngine, first: Callable[[], object], second: Callable[[], object]) -> None:
    """Commit the first call, which uses `engine`, only when the second has ended or waits for it."""
    with ThreadPoolExecutor(1) as thread:
        with engine.database.transaction():
            first()
            other = thread.submit(second)
            wait_until(
                lambda: other.done() or rows(engine.db_path, "SELECT 1 FROM pg_locks WHERE NOT granted")
            )
        other.result()


def wait(engine: DurableEngine, task: ClaimedTask, event: str) -> None:
    engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="s", event_name=event)


@pytest.mark.parametrize("locks", [True, False], ids=["with its lock", "without"])
def test_only_the_lock_of_an_event_keeps_a_wake_up_from_being_lost(
    engines: Engines, monkeypatch: pytest.MonkeyPatch, locks: bool
) -> None:
    if not locks:
        monkeypatch.delattr(ServerTransaction, "lock_name")
    one, other, *_ = engines
    task = started(one)
    overlap(one, partial(one.emit_event, event_name="go"), partial(wait, other, task, "go"))
    assert one.get_task(task.task_id).state == ("running" if locks else "sleeping")
    one.cancel_task(task.task_id)


@pytest.mark.parametrize("first", ["requeue", "undo"])
def test_a_requeue_of_a_child_and_the_undoing_of_its_parent_see_each_other(
    engines: Engines, first: str
) -> None:
    one, other, *_ = engines
    app = Dura(one.db_path)
    app.use(one)

    @app.task
    def shipment() -> None:
        raise GiveUp("no such address")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", int)
        shipment.spawn().result()

    order.spawn()
    for _ in range(3):
        process_task(one, handlers=app.handlers(), task=claim(one))
    [child], undoing = app.find(name="shipment"), claim(one)
    holder, outcomes = Holder(undoing.run_id, undoing.claim_token, undoing=True), set()

    def begin(tx: Transaction) -> None:
        if stop_descendants.stop_or_sleep(tx, holder):
            stop_descendants.record_undo_begins(tx, undoing.task_id)
            outcomes.add("undo")

    def undo(engine: DurableEngine) -> None:
        engine.database.write(begin)

    def requeue(engine: DurableEngine) -> None:
        with suppress(ActionRefused):
            engine.requeue_task(child.task_id)
            outcomes.add("requeue")

    calls = (requeue, undo) if first == "requeue" else (undo, requeue)
    overlap(one, partial(calls[0], one), partial(calls[1], other))
    # The parent has waited for this child, so it cancels the child again if the requeue comes first.
    expected = ({"requeue", "undo"}, "cancelled") if first == "requeue" else ({"undo"}, "failed")
    assert (outcomes, app.info(child.task_id).state) == expected


def test_no_run_sleeps_on_an_event_that_was_emitted_meanwhile(engines: Engines) -> None:
    first, *others = engines
    rounds = [[started(first) for _ in others] for _ in range(ROUNDS)]
    for number, tasks in enumerate(rounds):
        waits = [partial(wait, *pair, str(number)) for pair in zip(others, tasks, strict=True)]
        together(*waits, partial(first.emit_event, event_name=str(number)))
    assert "sleeping" not in first.task_counts_by_state()


@pytest.mark.parametrize("gathers", [False, True])
def test_the_last_children_wake_their_parent_when_they_end_together(engines: Engines, gathers: bool) -> None:
    one, other, *_ = engines
    program = Program(one)
    parent = program.parent.spawn(gathers)
    program.work("parents")
    program.work("parts", PARTS - 2)
    overlap(one, *(partial(each.complete_run, run_id=claim(each).run_id, result=1) for each in (one, other)))
    assert parent.status() == "pending"


def test_a_parent_goes_on_waiting_for_a_child_that_is_requeued_while_the_last_one_ends(
    engines: Engines,
) -> None:
    one, other, *_ = engines
    program = Program(one)
    parent = program.parent.spawn(False)
    program.work("parents")
    program.work("parts", PARTS - 2)
    cancelled, last = claim(one), claim(one)
    one.cancel_task(cancelled.task_id, undo=False)
    overlap(
        one, partial(one.requeue_task, cancelled.task_id), partial(other.complete_run, run_id=last.run_id)
    )
    assert parent.status() == "sleeping"


@pytest.mark.parametrize("key", [None, "two"], ids=["per queue", "per key"])
def test_a_limit_is_reached_and_not_exceeded(engines: Engines, key: str | None) -> None:
    engines[0].limit_queue("mail", None if key else 2)
    on_each(engines, lambda each: spawn_limited(each, 0, key))
    for _ in range(ROUNDS):
        held = list(filter(None, on_each(engines, lambda each: each.claim_task(worker_id="w"))))
        assert len(held) == 2
        together(
            *(
                partial(each.complete_run, run_id=task.run_id)
                for each, task in zip(engines, held, strict=False)
            ),
            *(partial(spawn_limited, each, 0, key) for each in engines[2:]),
        )


def test_a_claim_passes_over_a_run_that_another_claim_is_taking_back(engines, clock):
    one, other, *_ = engines
    expired = [started(one).task_id for _ in range(2)]
    clock.advance(1000)
    later = one.spawn_task(name="later", params=None).task_id
    claimed = []
    overlap(one, lambda: claimed.append(claim(one)), lambda: claimed.append(claim(other)))
    claimed.append(claim(other))
    assert [(each.task_id, each.reclaims) for each in claimed] == [
        (expired[0], 1),
        (later, 0),
        (expired[1], 1),
    ]


def test_an_idempotency_key_makes_one_task(engines: Engines) -> None:
    for number in range(ROUNDS):
        refs = on_each(
            engines, partial(DurableEngine.spawn_task, name="job", params=None, idempotency_key=str(number))
        )
        assert (len({ref.task_id for ref in refs}), sum(ref.created for ref in refs)) == (1, 1)


def test_a_due_time_of_a_schedule_makes_one_task(engines: Engines, clock: ManualClock) -> None:
    on_each(engines, scheduled)
    for day in range(1, min(ROUNDS, 60)):
        clock.advance(24 * HOUR)
        on_each(engines, lambda each: each.database.write(lambda tx: schedules.spawn_due(tx, "nightly")))
        assert engines[0].task_counts_by_state()["pending"] == 1
        engines[0].complete_run(run_id=claim(engines[0]).run_id, result=None)
        assert engines[0].task_counts_by_state() == {"completed": day}


def test_no_update_of_a_new_key_is_lost(engines: Engines) -> None:
    for number in range(ROUNDS):
        add_one = partial(
            DurableEngine.update_state, namespace="n", key=str(number), fn=lambda value: value + 1, default=0
        )
        assert sorted(on_each(engines, add_one)) == list(range(1, 9))


def test_no_run_is_settled_twice_in_a_storm_of_cancels_and_expired_leases(
    engines: Engines, path: str, clock: ManualClock
) -> None:
    tasks = [spawn_limited(engines[0], number, None if number % 4 else "two") for number in range(8 * ROUNDS)]
    wanted = ClaimRequest(worker_id="w", lease_seconds=1, queues=None, max_priority=None)
    settled: list[tuple[str, str]] = []
    seeds = count()

    def work(engine: DurableEngine) -> None:
        chance, task = Random(next(seeds)), None
        while task := task or engine.claim_next(wanted):
            clock.advance(0.15)
            if chance.random() < 0.3:
                engine.cancel_task(tasks[min(task.params + chance.randrange(9), len(tasks) - 1)])
            with suppress(*NO_LONGER_HELD):
                engine.checkpoint(
                    task_id=task.task_id,
                    step_name="s",
                    fn=int,
                    owner_run_id=task.run_id,
                    claim_token=task.claim_token,
                )
            outcome = task.task_id, str(task.claim_token)
            lost, task = engine.settle_and_claim(Settlement.completion(task, outcome[1]), wanted)
            if lost is None:
                settled.append(outcome)

    on_each(engines, work)
    assert engines[0].task_counts_by_state().keys() == {"completed", "cancelled"}
    assert sorted(settled) == rows(
        path, "SELECT task_id, completed_payload FROM tasks WHERE state = 'completed' ORDER BY 1"
    )


@pytest.mark.parametrize(
    "deadlock_timeout", ["1ms", "1h"], ids=["found by the server", "ended by the lock timeout"]
)
def test_a_deadlock_is_retried(engine: DurableEngine, path: str, deadlock_timeout: str) -> None:
    tasks, calls, both = [spawn(engine), spawn(engine)], count(), threading.Barrier(2)

    def lock(order: list[str], tx: Transaction) -> None:
        first, second = order
        tx.lock_tasks([first])
        tx.changes("UPDATE runs SET priority = priority + 1 WHERE task_id = ?", (first,))
        if next(calls) < 2:
            both.wait(60)
        tx.lock_tasks([second])

    address = f"{path}&options=-cdeadlock_timeout%3D{deadlock_timeout}"
    together(
        *(
            partial(DurableEngine(address).database.write, partial(lock, order))
            for order in (tasks, tasks[::-1])
        )
    )
    assert next(calls) > 2
    assert rows(path, "SELECT priority FROM runs") == [(1,), (1,)]


def test_an_operation_with_more_keys_than_the_server_has_locks_takes_the_whole_store(
    engine: DurableEngine, path: str
) -> None:
    def operation(tx: Transaction) -> None:
        for number in range(50_000):
            tx.lock_name(str(number))
        tx.changes("SELECT 1")
        with pytest.raises(StoreBusy):
            spawn(DurableEngine(path, busy_timeout_ms=0))

    engine.database.write(operation)
