"""The calls that the threads make: on tasks, from inside and outside a worker, and on state."""

import json
from contextlib import suppress
from datetime import timedelta
from typing import Any

from dura import ClaimedTask, DurableEngine, EngineError, NotStorable
from dura.db.settlement import Settlement
from dura.store.claims.claim_runs import ClaimRequest
from simulations.interleavings.call import (
    LEASE,
    Call,
    Moment,
    OtherwiseError,
    Reference,
    claims_by,
    either_way,
    one,
)
from simulations.interleavings.stage import Stage
from simulations.reference_model import outside, tasks
from simulations.reference_model.outside import Operator
from simulations.reference_model.rows import Value


def claim(worker: str, *, lease: float = LEASE, **lane: Any) -> Call:
    claims = claims_by(worker, lease, lane.get("max_priority"))
    return Call(
        f"claim by {worker}",
        lambda engine: engine.claim_task(worker_id=worker, timeout_secs=lease, **lane),
        (either_way(lambda reference, got, look: claims(reference, look)),),
    )


def complete(task: ClaimedTask, value: Any = 1, *, forged: int = 0) -> Call:
    token = (task.claim_token or 0) + forged
    return one(
        f"complete with token {token}",
        lambda engine: engine.complete_run(run_id=task.run_id, claim_token=token, result=value),
        lambda reference, _: tasks.complete(
            reference.store, reference.now, task.run_id, token, json.dumps(value)
        ),
    )


def fail(task: ClaimedTask) -> Call:
    def rules(reference: Reference, _: Any) -> None:
        tasks.fail(reference.store, reference.now, task.run_id, task.claim_token, "{}", retryable=True)

    return one(
        "fail",
        lambda engine: engine.fail_run(run_id=task.run_id, claim_token=task.claim_token, reason={}),
        rules,
    )


def give_back(task: ClaimedTask) -> Call:
    return one(
        "give back",
        lambda engine: engine.give_back_run(run_id=task.run_id, claim_token=task.claim_token),
        lambda reference, _: tasks.give_back(reference.store, reference.now, task.run_id, task.claim_token),
    )


def extend(task: ClaimedTask, seconds: float = 20) -> Call:
    return one(
        "extend",
        lambda engine: engine.extend_claim(run_id=task.run_id, claim_token=task.claim_token, by_secs=seconds),
        lambda reference, _: outside.extend(
            reference.store, reference.now, task.run_id, task.claim_token, seconds, Operator()
        ),
    )


def cancel(task_id: str) -> Call:
    return one(
        "cancel",
        lambda engine: engine.cancel_task(task_id),
        lambda reference, _: outside.cancel(reference.store, reference.now, task_id, Operator()),
    )


def requeue(task_id: str, *, keep: bool = True) -> Call:
    def rules(reference: Reference, got: Any) -> str:
        run = outside.requeue(reference.store, reference.now, task_id, Operator(), keep=keep, from_step=None)
        run.run_id = got if isinstance(got, str) else ""
        return run.run_id

    return one("requeue", lambda engine: engine.requeue_task(task_id, keep_checkpoints=keep).run_id, rules)


def wake(task_id: str) -> Call:
    return one(
        "wake",
        lambda engine: engine.wake_task(task_id).run_id,
        lambda reference, _: outside.wake(reference.store, reference.now, task_id, Operator()).run_id,
    )


def emit(event: str, payload: Any = None) -> Call:
    def real(engine: DurableEngine) -> tuple[bool, set[str]]:
        emitted = engine.emit_event(event_name=event, payload=payload)
        return emitted.first, set(emitted.woken)

    return one(
        f"emit {event}",
        real,
        lambda reference, _: outside.emit_as(
            reference.store, reference.now, event, json.dumps(payload), Operator()
        ),
    )


def spawn(key: str | None = None, *, name: str = "a", **options: Any) -> Call:
    def real(engine: DurableEngine) -> tuple[str, str, int, bool]:
        ref = engine.spawn_task(name=name, params=None, idempotency_key=key, **options)
        return ref.task_id, ref.run_id, ref.attempt, ref.created

    def rules(reference: Reference, got: Any) -> Any:
        wanted = tasks.Spawn(
            name=name, params="null", queue="default", priority=options.get("priority", 0), key=key, retry=None,
            max_attempts=None, max_reclaims=None, steps=None, delay=timedelta(0),
        )  # fmt: skip
        tasks.check_keys(reference.store, [{"name": name, "idempotency_key": key}])
        task_id, run_id = got[:2] if isinstance(got, tuple) else ("", "")
        task, created = tasks.spawn(reference.store, reference.now, wanted, task_id, run_id)
        return task.task_id, task.latest.run_id, task.latest.attempt, created

    return one(f"spawn {key or ''}", real, rules)


def transaction(*parts: Call, commits: bool) -> Call:
    """Calls that take effect at one moment, or not at all."""

    def real(engine: DurableEngine) -> Any:
        with suppress(ZeroDivisionError), engine.database.transaction():
            got = [part.real(engine) for part in parts]
            if not commits:
                raise ZeroDivisionError
            return got
        return None

    def rules(reference: Reference, got: Any) -> Any:
        if not commits:
            return None
        return [part.moments[0].rules(reference, each) for part, each in zip(parts, got, strict=True)]

    return one(f"transaction of {', '.join(part.what for part in parts)}", real, rules)


def update(stage: Stage, key: str, *, nested: bool = False, fails: bool = False) -> Call:
    """Add one to a number, maybe with another one that is set inside, maybe in vain."""

    def real(engine: DurableEngine) -> Any:
        def fn(value: int) -> Any:
            stage.scheduler.give_way("in the update")
            if nested:
                engine.set_state(namespace="n", key=f"{key}-nested", value=value)
            return {1} if fails else value + 1

        return engine.update_state(namespace="n", key=key, fn=fn, default=0)

    def rules(reference: Reference, _: Any) -> Any:
        memory = reference.store.memory
        known = int(memory["n", key].value) if ("n", key) in memory else 0
        if fails:
            raise NotStorable
        if nested:
            memory["n", f"{key}-nested"] = Value(str(known), reference.now)
        memory["n", key] = Value(str(known + 1), reference.now)
        return known + 1

    return one(f"update {key}", real, rules)


def cleanup(hours: float) -> Call:
    """It takes effect when the tasks go, when it is seen which events are needed, and when the others go."""
    ttl = timedelta(hours=hours)

    def tasks_go(reference: Reference, got: Any) -> None:
        events = reference.store.events
        reference.notes["removed"] = outside.cleanup(reference.store, reference.now, ttl)
        reference.store.events = events

    def looked(reference: Reference, got: Any) -> None:
        reference.notes["before"] = min(
            [reference.now - ttl, *(task.spawned_at for task in reference.store.live())]
        )

    def events_go(reference: Reference, got: Any) -> int:
        awaited = {wait.event for task in reference.store.tasks.values() for wait in task.waits.values()}
        reference.store.events = {
            name: event
            for name, event in reference.store.events.items()
            if event.at >= reference.notes["before"] or name in awaited
        }
        return int(reference.notes["removed"])

    return Call(
        "clean up",
        lambda engine: engine.cleanup(ttl),
        (Moment(tasks_go), Moment(looked), Moment(events_go)),
        busy=(0, 1, 2, 3),
    )


def _settlement(task: ClaimedTask, value: Any) -> Settlement:
    return (
        Settlement.failure(task, "{}") if value == "fails" else Settlement.completion(task, json.dumps(value))
    )


def _settled(reference: Reference, task: ClaimedTask, value: Any) -> type[EngineError] | None:
    """Settle the run as the rules say. Returns why it could not be."""
    token = task.claim_token
    try:
        if value == "fails":
            tasks.fail(reference.store, reference.now, task.run_id, token, "{}", retryable=True)
        else:
            tasks.complete(reference.store, reference.now, task.run_id, token, json.dumps(value))
    except EngineError as error:
        return type(error)
    return None


def turn(task: ClaimedTask, value: Any, worker: str) -> Call:
    """A worker's turn: settle the run in hand and have the next. All who take turns at once may settle before one claims."""
    settlement = _settlement(task, value)
    wanted = ClaimRequest(worker_id=worker, lease_seconds=LEASE, queues=None, max_priority=None)

    def real(engine: DurableEngine) -> Any:
        lost, claimed = engine.settle_and_claim(settlement, wanted)
        return None if lost is None else type(lost), claimed

    def settled(reference: Reference, got: Any) -> None:
        lost = _settled(reference, task, value)
        if isinstance(got, tuple) and got[0] is not lost:
            raise OtherwiseError
        reference.notes[worker] = lost

    def claimed(reference: Reference, got: Any, look: bool) -> Any:
        return reference.notes[worker], claims(reference, look)

    claims = claims_by(worker, LEASE, None)
    return Call(f"turn of {worker}", real, (Moment(settled), either_way(claimed)))


def tick(stage: Stage, seconds: float) -> Call:
    def real(engine: DurableEngine) -> None:
        stage.clock.advance(seconds)

    def rules(reference: Reference, _: Any) -> None:
        reference.now += timedelta(seconds=seconds)

    return one(f"{seconds} s pass", real, rules)


def idle_worker(stage: Stage, worker: str) -> Call:
    """A worker of a pool that looks, waits among the idle, and so on, until it has a run or the pool ends."""
    wanted = ClaimRequest(worker_id=worker, lease_seconds=LEASE, queues=None, max_priority=None)

    def real(engine: DurableEngine) -> ClaimedTask | None:
        [signal] = engine.database.work_signals
        while not stage.idle_workers_end:
            version = signal.version
            task = engine.claim_next(wanted)
            if task is not None:
                signal.notify()
                return task
            signal.wait(None, version, 3600)
        return None

    def rules(reference: Reference, got: Any, look: bool) -> Any:
        return None if got is None else claims(reference, look)

    claims = claims_by(worker, LEASE, None)
    return Call(f"idle worker {worker}", real, (either_way(rules),))
