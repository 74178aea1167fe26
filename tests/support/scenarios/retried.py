"""Tasks with failed calls and with rounds, whose times and tracebacks are always the same."""

import json

from dura import ClaimedTask, Context, DurableEngine, RetryStrategy, Step
from dura.base.clock import add_seconds
from dura.db.settlement import Settlement
from dura.db.transaction import Transaction
from dura.records.step_outcomes import Attempts
from dura.store.claims import settle_and_claim
from dura.store.claims.fencing import record_progress
from dura.store.steps import step_attempts
from dura.store.steps.checkpoints import Holder
from support.scenarios import stalled
from support.stores.claims import claim
from support.stores.clocks import ManualClock

QUEUE = "journeys"


def retried(engine: DurableEngine, clock: ManualClock) -> str:
    """In 44 seconds, `plan` finishes, and `flight` and `hotel` run in parallel.

    `hotel` fails once and then finishes. `flight` fails three times, and is due 20 seconds after that.
    """
    task_id = engine.spawn_task(name="book_journey", params={"to": "Lisbon"}, queue=QUEUE).task_id
    task = take(engine)
    _finish(engine, clock, task, "plan", {"nights": 3}, took=2)
    clock.advance(4)
    _fail_call(engine, task, "hotel", 1, "LookupError: no rooms", took=4, delay=5)
    clock.advance(2)
    fail(engine, task, 1, "TimeoutError: the airline does not answer", took=6, delay=5)
    clock.advance(5)
    task = take(engine)
    _finish(engine, clock, task, "hotel", "Avenida 12", took=3)
    clock.advance(3)
    fail(engine, task, 2, "ConnectionError: the airline has hung up", took=6, delay=19)
    clock.advance(19)
    task = take(engine)
    clock.advance(6)
    fail(engine, task, 3, "OSError: no seats", took=6, delay=20)
    return task_id


def take(engine: DurableEngine) -> ClaimedTask:
    return claim(engine, worker_id="web1:4711:1", queue=QUEUE)


def fail(
    engine: DurableEngine, task: ClaimedTask, number: int, error: str, *, took: float, delay: float
) -> None:
    """Let a call of `flight` fail now, and its run with it."""
    reason = _fail_call(engine, task, "flight", number, error, took=took, delay=delay)
    line = f"{engine.now():%H:%M:%S} INFO asking airline {number}\n"
    engine.database.write(lambda tx: record_progress(tx, task.run_id, None, line))
    settle_and_claim.settle(
        engine.database, Settlement.failure(task, json.dumps(reason | {"step": "flight"}), delay=delay)
    )


def restarted(engine: DurableEngine, clock: ManualClock) -> str:
    """It waits in its third round. The step `look` has failed once in the second round, and once in the third."""
    errors = {2: [OSError("dark")], 3: [OSError("fog")]}

    def watch(ctx: Context, number: int = 1) -> None:
        look = Step("look", retry=RetryStrategy(kind="fixed", base_seconds=5, jitter_factor=0))
        ctx.step(look, lambda: stalled.throw(errors[number].pop()) if errors.get(number) else None)
        if number == 3:
            ctx.wait_for_event("morning")
        ctx.restart(number=number + 1)

    task_id, app = stalled.begin(engine, watch)
    for _ in range(2):
        clock.advance(10)
        stalled.work(engine, app)
    return task_id


def _finish(
    engine: DurableEngine, clock: ManualClock, task: ClaimedTask, step: str, value: object, *, took: float
) -> None:
    clock.advance(took)
    engine.checkpoint(
        task_id=task.task_id, step_name=step, fn=lambda: value, owner_run_id=task.run_id, claim_token=task.claim_token
    )  # fmt: skip
    measured = "UPDATE checkpoints SET microseconds = ? WHERE task_id = ? AND checkpoint_name = ?"
    engine.database.write(lambda tx: tx.changes(measured, (int(took * 1e6), task.task_id, step)))


def _fail_call(
    engine: DurableEngine, task: ClaimedTask, step: str, number: int, error: str, *, took: float, delay: float
) -> dict[str, str]:
    kind, _, message = error.partition(": ")
    raised = f'  File "/srv/shop/travel.py", line {40 + number}, in book_{step}\n    offer = ask_for_{step}(journey)\n'
    reason = {
        "type": kind,
        "message": message,
        "traceback": f"Traceback (most recent call last):\n{raised}{error}\n",
    }

    def operation(tx: Transaction) -> None:
        holder = Holder(task.run_id, task.claim_token or 0, False)
        step_attempts.postpone(tx, holder, step, Attempts(failures=number), delay, error, 5)
        call = step_attempts.Failure(step, number, add_seconds(tx.now, -took), tx.now, json.dumps(reason))
        step_attempts.record_failure(tx, task.task_id, task.run_id, call)

    engine.database.write(operation)
    return reason
