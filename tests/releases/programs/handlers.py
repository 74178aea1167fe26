"""Tasks of the engine in every state. Every release since 2.0.0 can run this module."""

from datetime import timedelta
from typing import Any

from dura import ClaimedTask, DurableEngine, RetryStrategy, process_task
from releases.stores.world import HOUR, VALUE, World

QUEUE = "handlers"

RECEIVED = {
    **dict.fromkeys(
        ["completed", "pending", "delayed", "deferred", "running", "asleep", "retried", "failed"]
    ),
    **dict.fromkeys(["waiting", "woken", "cancelled"], VALUE),
    **dict.fromkeys(["timing out", "timed out"], "too late"),
}
"""By task: what its wait returns."""


def begin(engine: DurableEngine, world: World) -> None:
    """Leave a task in each state."""

    def spawn(case: str, **options: Any) -> str:
        ref = engine.spawn_task(name="handler", params=case, queue=QUEUE, idempotency_key=case, **options)
        world.ids[case] = ref.task_id
        return ref.task_id

    for case in ("completed", "asleep", "waiting", "woken", "cancelled", "timing out", "timed out"):
        spawn(case, steps=["first", "last"])
    spawn("failed", max_attempts=1)
    spawn("retried", retry=RetryStrategy(kind="fixed", base_seconds=HOUR))
    spawn("delayed", available_after=timedelta(hours=1))
    work(engine, world)

    spawn("deferred")
    deferred = engine.claim_task(worker_id="without handler", queue=QUEUE)
    assert deferred is not None
    engine.defer_run(run_id=deferred.run_id)
    running = spawn("running")
    engine.claim_task(worker_id="killed", queue=QUEUE)
    engine.checkpoint(task_id=running, step_name="first", fn=lambda: world.do("running", "first", VALUE))
    spawn("pending", priority=3)
    engine.cancel_task(world.ids["cancelled"], actor="ada", reason="ordered twice")
    engine.emit_event(event_name="wake up", payload=VALUE)
    engine.set_state(namespace="shop", key="stock", value=VALUE)


def work(engine: DurableEngine, world: World) -> None:
    """Run the tasks that are due."""

    def lose_connection() -> None:
        raise ConnectionError("no answer")

    def handler(engine: DurableEngine, task: ClaimedTask) -> Any:
        case, received = task.params, None
        ids: dict[str, Any] = {"task_id": task.task_id, "run_id": task.run_id}
        first = engine.checkpoint(
            task_id=task.task_id, step_name="first", fn=lambda: world.do(case, "first", VALUE)
        )
        if case == "failed" and task.attempt == 1:
            lose_connection()
        if case == "retried" and task.attempt == 1:
            engine.checkpoint(task_id=task.task_id, step_name="last", fn=lose_connection)
        if RECEIVED[case] is not None:
            timeout = {"timing out": HOUR, "timed out": 0}.get(case)
            event = {"woken": "wake up", "timing out": "never"}.get(case, "proceed")
            received = engine.wait_for_event(
                **ids, step_name="wait", event_name=event, timeout_secs=timeout, on_timeout="too late"
            )
        if case in ("asleep", "timed out"):
            engine.sleep(**ids, step_name="sleep", seconds=HOUR)
        engine.checkpoint(task_id=task.task_id, step_name="last", fn=lambda: world.do(case, "last"))
        return [first, received]

    while task := engine.claim_task(worker_id="worker", queue=QUEUE):
        process_task(engine, handlers={"handler": handler}, task=task)
