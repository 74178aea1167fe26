"""Ways to grow a store or a task.

A `beside` case fills a store with n things, and then measures operations that have nothing to do with them.
A `job` case does a job of n items, and measures the cost of one item.
"""

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial

from dura import AsyncContext, Context, Debounce, GiveUp, Limit, Rate, Step, StepFailed

CASES = {}
"""By name, a function of a `Store` and n, and the smaller n."""


def job(n):
    return lambda case: CASES.update({case.__name__: (case, n)})


def beside(n):
    return lambda fill: CASES.update({fill.__name__: (partial(ordinary_operations, fill), n)})


def ordinary_operations(fill, store, n, times=10):
    fill(store, n)
    engine = store.engine
    with store.measuring("spawn", times):
        for _ in range(times):
            engine.spawn_task(name="probe", params=None, priority=9)
    with store.measuring("claim", times):
        tasks = [engine.claim_task(worker_id="probe") for _ in range(times)]
    with store.measuring("step, end and emit", times):
        for task in tasks:
            engine.checkpoint(task_id=task.task_id, step_name="step", fn=int, owner_run_id=task.run_id)
            engine.complete_run(run_id=task.run_id)
            engine.emit_event(event_name=task.task_id)
    with store.measuring("cleanup"):
        engine.cleanup(timedelta(days=1))


def echo(n: int) -> int:
    return n


async def aecho(n: int) -> int:
    return n


# --- what else is in the store ----------------------------------------------------------------------------


@beside(200)
def priorities(store, n):
    store.spawn(n, lambda i: {"priority": -i})


@beside(200)
def delayed(store, n):
    store.spawn(n, lambda i: {"available_after": timedelta(hours=1, seconds=i)})


@beside(20)
def queues(store, n):
    store.spawn(n, lambda i: {"queue": f"tenant-{i}"})


@beside(20)
def names(store, n):
    store.spawn(n, lambda i: {"name": f"task-{i}"})


@beside(30)
def running_in_a_limited_queue(store, n):
    store.claims(n)
    store.engine.limit_queue("default", n + 100)


@beside(30)
def waiting_for_events(store, n):
    for task in store.claims(n):
        store.engine.await_event(
            run_id=task.run_id, task_id=task.task_id, step_name="w", event_name=task.run_id
        )


@beside(30)
def failures(store, n):
    for task in store.claims(n):
        store.engine.fail_run(run_id=task.run_id, reason={"message": task.run_id}, retryable=False)


@beside(30)
def limit_keys(store, n):
    task = store.app.task(limit=Limit("key:{n}", 1))(echo)
    store.spawn_each(task, n)
    store.spawn_each(task, n)


@beside(20)
def rate_keys(store, n):
    task = store.app.task(rate=Rate("key:{n}", 1, per="hour"))(echo)
    store.spawn_each(task, n)
    store.spawn_each(task, n)
    store.sandbox.drain()


@beside(20)
def questions(store, n):
    @store.app.task
    def approve(ctx: Context, n: int) -> bool:
        return ctx.ask("approve", f"Pay {n}?")

    handles = store.spawn_each(approve, n)
    store.sandbox.drain()
    with store.measuring("answer"):
        store.app.answer(handles[-1], True)


@beside(200)
def state_keys(store, n):
    store.engine.set_state_many(namespace="seen", items={str(i): i for i in range(n)})


def schedules(way, store, n):
    task = store.app.task(echo)
    for i in range(n):
        getattr(store.app, way)(f"report-{i}", "7d", task, i)
    store.sandbox.drain()
    with store.measuring("idle turn"):
        store.sandbox.advance(1)


CASES["added_schedules"] = partial(schedules, "add_schedule"), 20
CASES["schedules_of_the_code"] = partial(schedules, "schedule"), 20

# --- many tasks -------------------------------------------------------------------------------------------


def tasks_with(options, store, n):
    task = store.app.task(**options(n))(echo)
    with store.measuring("spawn", n):
        store.spawn_each(task, n)
    with store.measuring("run", n):
        store.sandbox.advance("2h")


CASES["line_of_a_limit"] = partial(tasks_with, lambda _: {"limit": Limit("one", 4)}), 30
CASES["count_of_a_limit"] = partial(tasks_with, lambda n: {"limit": Limit("one", n // 2)}), 30
CASES["line_of_a_rate"] = partial(tasks_with, lambda n: {"rate": Rate("one", n // 2, per="day")}), 30
CASES["debounced_and_due_at_once"] = (
    partial(tasks_with, lambda _: {"debounce": Debounce("key:{n}", "1h")}),
    30,
)


@job(60)
def waiters_of_one_event(store, n):
    for task in store.claims(n):
        store.engine.await_event(run_id=task.run_id, task_id=task.task_id, step_name="w", event_name="go")
    with store.measuring("item", n):
        store.engine.emit_event(event_name="go")


@job(20)
def bulk_actions(store, n):
    store.spawn(n, lambda i: {"idempotency_key": f"bulk:{i}"})
    with store.measuring("cancel", n):
        store.command("cancel", "--filter", "name:bulk", "--yes")
    with store.measuring("requeue", n):
        store.command("requeue", "--filter", "name:bulk state:cancelled", "--yes")


# --- the children of one parent ---------------------------------------------------------------------------


def parent_of(store, wait, n):
    """Its children are held back, so that it does not simply queue behind all of them."""
    child = store.app.task(queue="children", limit=Limit("api", 2))(echo)

    @store.app.task
    def parent(ctx: Context) -> None:
        wait(ctx, child, n)

    return parent


def children(wait, store, n):
    store.run(parent_of(store, wait, n), n)
    with store.measuring("cleanup", n):
        store.engine.cleanup(timedelta(0))


def cancelled(wait, store, n):
    store.engine.pause_queue("children")
    handle = parent_of(store, wait, n).spawn()
    store.sandbox.drain()
    with store.measuring("cancel", n):
        handle.cancel()
        store.sandbox.drain()
    with store.measuring("info"):
        handle.info()
    with store.measuring("requeue", n):
        store.command("requeue", handle.task_id, "--yes")


for name, wait in {
    "map": lambda ctx, child, n: ctx.map("all", child, range(n)),
    "gather": lambda ctx, child, n: ctx.gather(*[child.spawn(i) for i in range(n)]),
}.items():
    CASES[f"children_by_{name}"] = partial(children, wait), 20
    CASES[f"cancelled_{name}"] = partial(cancelled, wait), 20

# --- one long task ----------------------------------------------------------------------------------------


def in_a_loop(turn, store, n):
    @store.app.task
    def loop(ctx: Context) -> None:
        for i in range(n):
            with suppress(StepFailed):
                turn(ctx, f"step {i}")
        raise GiveUp("the end")

    store.run(loop, n, ends="failed")


for name, turn in {
    "steps_with_once": lambda ctx, name: ctx.step(Step(name, once=True), int),
    "irreversible_steps": lambda ctx, name: ctx.step(Step(name, irreversible=True), int),
    "undo_steps": lambda ctx, name: ctx.on_failure(f"undo {name}", echo, ctx.step(name, int)),
    "caught_failures": lambda ctx, name: ctx.step(Step(name, attempts=1), int, "x"),
    "published_items": lambda ctx, name: ctx.step(name, ctx.publish, name),
}.items():
    CASES[name] = partial(in_a_loop, turn), 20


@job(20)
def messages(store, n):
    @store.app.task
    def reader(ctx: Context) -> None:
        if ctx.receive("next") < n - 1:
            ctx.restart()

    handle = reader.spawn()
    with store.measuring("send", n):
        for i in range(n):
            handle.send(i)
    with store.measuring("receive and restart", n):
        handle.result()


def one_of_many(store, n, branch):
    """Measure a few outcomes that come a minute apart."""

    @store.app.task
    async def fan(ctx: AsyncContext) -> None:
        await asyncio.gather(*(branch(ctx, i) for i in range(n)))

    fan.spawn()
    store.sandbox.advance(90)
    with store.measuring("outcome", 3):
        store.sandbox.advance(180)


@job(25)
def one_of_many_turns(store, n):
    rate = Rate("api", 1, per=60)
    one_of_many(store, n, lambda ctx, i: ctx.step(Step(f"step {i}", rate=rate), aecho, i))


@job(25)
def one_of_many_children(store, n):
    child = store.app.task(echo)

    async def branch(_, i):
        await (await child.options(delay=60 * i).aspawn(i)).aresult()

    one_of_many(store, n, branch)


def rerun_from_a_step(store, n):
    """Measure the rerun of a task that has older and newer tasks and messages around it."""

    @store.app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", int)
        ctx.step("invoice", int)

    def add_other_work():
        for other in store.spawn_each(echo_of, n):
            other.send("unrelated")
        store.sandbox.advance("1h")

    echo_of = store.app.task(echo)
    add_other_work()
    (original := order.spawn()).result()
    store.sandbox.advance("1h")
    add_other_work()
    with store.measuring("rerun"):
        store.engine.rerun_task(original.task_id, from_step="invoice")


CASES["rerun_from_a_step"] = rerun_from_a_step, 30
