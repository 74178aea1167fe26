"""Tasks whose histories have each of the shapes that a waterfall must show. Each function returns a task's id."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dura import (
    AsyncContext,
    Context,
    Dura,
    DurableEngine,
    GiveUp,
    RetryStrategy,
    Step,
    WorkflowSuspended,
    process_task,
)
from support.scenarios.stalled import QUEUE, begin, throw, work
from support.stores.claims import claim
from support.stores.clocks import ManualClock


def taking(clock: ManualClock, seconds: float, result: object = None) -> Callable[[], Any]:
    """Return a step's function that takes some time, and then returns `result`, or raises it if it is an error."""

    def step() -> object:
        clock.advance(seconds)
        return throw(result) if isinstance(result, Exception) else result

    return step


def order(engine: DurableEngine, clock: ManualClock) -> str:
    """An order that was approved after two hours, has a child and repeated steps, and cannot send its receipt."""
    app = Dura(engine.db_path)

    @app.task(queue=QUEUE)
    def print_label() -> str:
        return taking(clock, 2, "label 5521")()

    def fulfil_order(ctx: Context) -> None:
        ctx.step("reserve", taking(clock, 1.25, "shelf A4"))
        ctx.step("charge", taking(clock, 3, "ch_031cc4d5"))
        ctx.ask("approval", "Ship for 2,791 EUR?")
        ctx.spawn(print_label).result()
        for number in range(1, 13):
            ctx.step(f"pack {number}", taking(clock, 0.25, f"box {number}"))
        ctx.step("ship", taking(clock, 1.5, "PP95246836"))
        retry = RetryStrategy(kind="fixed", base_seconds=40, jitter_factor=0)
        ctx.step(
            Step("receipt", attempts=5, retry=retry), taking(clock, 2, TimeoutError("smtp.example timed out"))
        )

    task_id, _ = begin(engine, fulfil_order, app)
    clock.advance(7_500)
    engine.answer_question(task_id=task_id, answer=True, actor="ops@desk", reason="known customer")
    work(engine, app)
    for actor in (None, "ops@desk"):
        clock.advance(2)
        engine.wake_task(task_id, actor=actor, reason=actor and "relay restarted")
        clock.advance(0.5)
        work(engine, app)
    clock.advance(4)
    return task_id


def of_plain_engine(engine: DurableEngine, clock: ManualClock) -> str:
    """A handler that has waited an hour for an event, has lost its worker, and has failed twice in a checkpoint."""

    def handler(engine: DurableEngine, task: Any) -> None:
        engine.checkpoint(task_id=task.task_id, step_name="load", fn=taking(clock, 4, 3))
        engine.wait_for_event(run_id=task.run_id, task_id=task.task_id, step_name="paid", event_name="paid")
        engine.checkpoint(task_id=task.task_id, step_name="render", fn=taking(clock, 2, "a.pdf"))
        engine.checkpoint(task_id=task.task_id, step_name="send", fn=taking(clock, 3, OSError("no route")))

    def run() -> None:
        with suppress(WorkflowSuspended):
            process_task(
                engine, handlers={"invoice": handler}, task=claim(engine, worker_id="web2:7:worker_0")
            )

    retry = RetryStrategy(kind="fixed", base_seconds=5, jitter_factor=0)
    task_id = engine.spawn_task(name="invoice", params={"order": 7}, max_attempts=3, retry=retry).task_id
    run()
    clock.advance(3_600)
    engine.emit_event(event_name="paid", payload={"cents": 900})
    run()
    clock.advance(5)
    claim(engine, worker_id="web1:4:worker_0", timeout_secs=2)
    clock.advance(3)
    run()
    clock.advance(1)
    return task_id


def in_parallel(engine: DurableEngine, clock: ManualClock) -> str:
    """An async task whose step `flight` runs from second 1 to 7, and whose step `hotel` from second 1 to 4."""

    async def journey(ctx: AsyncContext) -> str:
        both_began, hotel_ended = asyncio.Barrier(2), asyncio.Event()

        async def flight() -> str:
            await both_began.wait()
            await hotel_ended.wait()
            return taking(clock, 3, "TP 531")()

        async def hotel() -> str:
            await both_began.wait()
            return taking(clock, 3, "Avenida 12")()

        async def book_hotel() -> None:
            await ctx.step("hotel", hotel)
            hotel_ended.set()

        await ctx.step("plan", taking(clock, 1, 3))
        await asyncio.gather(ctx.step("flight", flight), book_hotel())
        return await ctx.step("confirm", taking(clock, 1, "booked"))

    return begin(engine, journey)[0]


def of_many_steps(engine: DurableEngine, clock: ManualClock, count: int = 5_000) -> str:
    """A running task that has finished `count` steps, one each second."""
    engine.spawn_task(name="import_rows", params=None)
    task = claim(engine, timeout_secs=2 * count)
    held = {"task_id": task.task_id, "owner_run_id": task.run_id, "claim_token": task.claim_token}
    for number in range(1, count + 1):
        engine.checkpoint(**held, step_name=f"chunk {number}", fn=taking(clock, 1, number))
    clock.advance(1)
    return task.task_id


def with_map(engine: DurableEngine, clock: ManualClock, count: int, *, ended: int = 44) -> str:
    """A map of `count` children. Of the first `ended`, every fourth has failed. Two more are running."""
    app = Dura(engine.db_path)

    @app.task(queue="mail", attempts=1)
    def send_voucher(ctx: Context, customer: str) -> None:
        ctx.step("load", taking(clock, 0.5, {"currency": "XTS"}))
        has_failed = int(customer.removeprefix("cus_")) % 4 == 3
        ctx.step("buy", taking(clock, 1.5, GiveUp("no address") if has_failed else "v_1"))

    def send_vouchers(ctx: Context) -> None:
        ctx.step("customers", taking(clock, 5, count))
        ctx.map("vouchers", send_voucher, [f"cus_{number}" for number in range(count)])

    task_id, _ = begin(engine, send_vouchers, app)
    for _ in range(ended):
        process_task(engine, handlers=app.handlers(), task=claim(engine, queue="mail"))
    for _ in range(2):
        claim(engine, queue="mail")
        clock.advance(1)
    return task_id


def requeued_twice(engine: DurableEngine, clock: ManualClock) -> str:
    """A task whose step `push` failed twice with different errors, and succeeded after the second requeue."""
    results = [KeyError("postcode"), OSError("no route"), "crm_17"]

    def sync_crm(ctx: Context) -> str:
        ctx.step("load", taking(clock, 2, "3 orders"))
        return ctx.step(Step("push", attempts=1), lambda: taking(clock, 3, results.pop(0))())

    task_id, app = begin(engine, sync_crm)
    for actor in ("ann", "bob"):
        clock.advance(600)
        engine.requeue_task(task_id, actor=actor, reason="fixed")
        work(engine, app)
    return task_id


def undone(engine: DurableEngine, clock: ManualClock) -> str:
    """A trip that has found no car, and has run its two undo steps."""

    def book_trip(ctx: Context) -> None:
        ctx.step("flight", taking(clock, 2, "TP 531"))
        ctx.on_failure("refund flight", taking(clock, 1))
        ctx.step("hotel", taking(clock, 3, "Avenida 12"))
        ctx.on_failure("cancel hotel", taking(clock, 2))
        ctx.step("car", taking(clock, 1, GiveUp("no car")))

    return begin(engine, book_trip)[0]


def renamed(
    engine: DurableEngine, clock: ManualClock, old: str = "charge", new: str = "take payment", count: int = 1
) -> str:
    """Tasks that slept while a deploy renamed their finished step from `old` to `new`."""

    def before(ctx: Context) -> None:
        ctx.step("reserve", taking(clock, 1, "plan M"))
        ctx.step(old, taking(clock, 2.5, "ch_7f20aa13"))
        ctx.sleep("settle", "2h")

    def after(ctx: Context) -> None:
        ctx.step("reserve", str)
        ctx.step(new, str)
        ctx.sleep("settle", "2h")

    first, second = Dura(engine.db_path), Dura(engine.db_path)
    for app in (first, second):
        app.use(engine)
    task = first.task(name="renew_plan", queue=QUEUE)(before)
    second.task(name="renew_plan", queue=QUEUE)(after)
    ids = [task.spawn().task_id for _ in range(count)]
    work(engine, first)
    clock.advance(7_200)
    work(engine, second)
    return ids[0]
