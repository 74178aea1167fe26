"""Tasks whose steps wait for another attempt, were cancelled or abandoned, or cannot be undone."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from dura import AsyncContext, Context, Dura, DurableEngine, RetryAfter, process_task
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.store.claim_state.held_claim import claim_of
from dura.store.claims import settle_and_claim
from dura.store.steps import discrepancies, step_attempts
from dura.store.steps.checkpoints import Holder
from dura.store.steps.discrepancies import NewDiscrepancy
from dura.testing.sandbox import _on_thread, _run_async

QUEUE = "stalled"


def throw(error: Exception) -> None:
    raise error


def work(engine: DurableEngine, app: Dura) -> None:
    while task := engine.claim_task(worker_id="far:1:worker_0", queue=QUEUE):
        handler = app.handlers()[task.name]
        if not handler.definition.is_async:
            process_task(engine, handlers=app.handlers(), task=task)
        elif settlement := _on_thread(
            [engine], partial(_run_async, engine, claim_of(engine.database, task), handler)
        ):
            settle_and_claim.settle(engine.database, settlement)


def begin(engine: DurableEngine, function: Callable[..., Any], app: Dura | None = None) -> tuple[str, Dura]:
    """Run a function as a task, until it waits or has ended."""
    app = app or Dura(engine.db_path)
    app.use(engine)
    task_id = app.task(queue=QUEUE)(function).spawn().task_id
    work(engine, app)
    return task_id, app


def throttled(engine: DurableEngine) -> str:
    def sync_contacts(ctx: Context) -> None:
        ctx.step("list", int, 3)
        ctx.step("fetch", throw, RetryAfter(90, "slow down, token=hunter2"))

    return begin(engine, sync_contacts)[0]


def with_changed_question(engine: DurableEngine) -> tuple[str, Callable[[str], None]]:
    """Its question about bob has got the answer to another one. Also returns what notes that for another name."""

    def confirm(ctx: Context) -> None:
        ctx.sleep("pause", "30d")

    def note(to: str) -> None:
        asked = json.dumps({"question": "Ship it?", "details": {"token": "hunter2", "to": to}})
        new = NewDiscrepancy(DiscrepancyKind.ANSWER, "ok", asked)
        engine.database.write(partial(discrepancies.record, task_id=task_id, new=new))

    task_id, _ = begin(engine, confirm)
    note("bob")
    return task_id, note


def branching(engine: DurableEngine, advance: Callable[[float], object]) -> str:
    """It has finished one step, which has spawned a task. A timer has cancelled a wait. Then two steps have failed at once."""
    app = Dura(engine.db_path)
    mail = app.task(name="mail", queue="unserved")(lambda: None)

    async def refuse(error: Exception) -> None:
        raise error

    async def book_trip(ctx: AsyncContext) -> None:
        await ctx.step("plan", lambda: bool(mail.spawn()))
        with suppress(TimeoutError):
            async with asyncio.timeout(600):
                await ctx.wait_for_event("offer")
        await asyncio.gather(
            ctx.step("flight", refuse, OSError("no seats")), ctx.step("hotel", refuse, OSError("no rooms"))
        )

    task_id, _ = begin(engine, book_trip, app)
    advance(601)
    work(engine, app)
    return task_id


def abandoned(engine: DurableEngine, advance: Callable[[float], object]) -> str:
    """It was cancelled, and has failed because its step `ship` still executes on another machine."""

    def ship_order(ctx: Context) -> None:
        ctx.step("charge", int, 5)
        ctx.on_failure("refund", int)
        ctx.step("ship", throw, RetryAfter(1))

    task_id, app = begin(engine, ship_order)
    engine.wake_task(task_id)
    task = engine.claim_task(worker_id="far:1:worker_0", queue=QUEUE)
    assert task is not None
    engine.database.write(
        lambda tx: step_attempts.abandon(tx, Holder(task.run_id, task.claim_token or 0, False), "ship")
    )
    engine.give_back_run(run_id=task.run_id, claim_token=task.claim_token)
    engine.cancel_task(task_id)
    advance(11)
    work(engine, app)
    return task_id


def needy(engine: DurableEngine) -> str:
    """It was cancelled, and waits because its undo step needs the step `weigh`, which a deploy has inserted."""
    deployed = False

    def pack_order(ctx: Context) -> None:
        price = ctx.step("weigh", int, 2) * 3 if deployed else 5
        ctx.step("charge", int, price)
        ctx.on_failure("refund", int)
        ctx.wait_for_event("packed")

    task_id, app = begin(engine, pack_order)
    deployed = True
    engine.cancel_task(task_id)
    work(engine, app)
    while not engine.open_questions(task_id):
        engine.wake_task(task_id)
        work(engine, app)
    return task_id
