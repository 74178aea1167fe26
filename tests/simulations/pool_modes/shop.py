"""An application that uses every feature. It is copied into a new folder for each way of running it.

Each case is a task, with its literal result and the effects that it leaves in the ledger. The cases run at
the same time, and none may depend on speed: a short timeout is only for something that never happens.
"""

import asyncio
import logging
import multiprocessing
import os
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import edition

import dura
from dura import AsyncContext, Context, Debounce, GiveUp, Limit, Question, Rate, Step, StepFailed, TaskFailed

STORE = os.environ["STORE"]
AT_ONCE = dura.RetryStrategy(kind="none")
IN_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ

if IN_DJANGO:
    from dura.contrib.django import get_app

    app = get_app()
else:
    app = dura.Dura(os.environ.get("DEFAULT_STORE", STORE), name="shop", attempts=1, retention="1d")

dura.register_type(Fraction, encode=str, decode=Fraction)
log = logging.getLogger("shop")
log.setLevel(logging.INFO)


class Case(NamedTuple):
    task: dura.Task
    args: tuple
    result: Any
    effects: list[str]
    needs: set[str]
    """The case is left out of a way that lacks one of these."""


CASES: dict[str, Case] = {}


def case(result, effects=(), *, needs="", **options):
    def declare(fn):
        CASES[fn.__name__] = Case(app.task(fn, **options), (), result, list(effects), set(needs.split()))
        return CASES[fn.__name__].task

    return declare


def case_name() -> str:
    return dura.current_context().meta["case"]


def note(effect: str, name: str | None = None) -> str:
    with open("ledger", "a") as ledger:
        ledger.write(f"{name or case_name()}\t{effect}\n")
    return effect


def replay(ctx: Context | AsyncContext):
    """Sleep for longer than a run ever keeps its worker, which is one second."""
    return ctx.sleep("replay", 1.05)


def twice(name: str) -> Step:
    return Step(name, attempts=2, retry=AT_ONCE)


def fail_at_first() -> None:
    if dura.current_context().current_step.attempt == 1:
        raise ConnectionError


def failure_of(handle) -> str | None:
    try:
        return f"returned {handle.result()}"
    except TaskFailed as error:
        return error.kind


@app.task
def double(number: int) -> int:
    if number < 0:
        raise GiveUp("negative")
    return 2 * number


@app.task
def inbox(ctx: Context) -> list[str]:
    messages = []
    while (message := ctx.receive(f"message {len(messages)}", str)) != "end":
        messages.append(message)
    return messages


@app.task
def mark() -> None: ...


# --- the same four writes from every place, followed by a replay --------------------------------------------


def plainly(receiver: str, victim: str) -> None:
    mark.spawn()
    inbox.handle(receiver).send("hello")
    app.emit(case_name())
    double.handle(victim).cancel()


def through(writer, receiver: str, victim: str) -> None:
    writer.spawn(mark)
    writer.send(receiver, "hello")
    writer.emit(case_name())
    writer.cancel(victim)


def beside(_, *targets) -> None:
    plainly(*targets)


def within(transaction, write, *targets) -> None:
    with suppress(GiveUp), transaction() as writer:
        write(writer, *targets)


def retried(write, *args) -> None:
    write(*args)
    fail_at_first()


def regretted(write):
    def write_and_fail(*args) -> None:
        write(*args)
        raise GiveUp("roll back")

    return write_and_fail


def regretted_in_each_replay(*targets) -> None:
    # A rollback leaves no record, so the last replay sends to a receiver that has ended.
    with suppress(dura.ActionRefused):
        within(app.transaction, regretted(beside), *targets)


@contextmanager
def own_connection():
    if STORE.startswith("postgresql:"):
        import psycopg

        with psycopg.connect(STORE) as connection:
            yield app.using(connection)
    else:
        with closing(sqlite3.connect(app.engine.db_path, timeout=60)) as connection, connection:
            connection.execute("PRAGMA wal_autocheckpoint=0")
            connection.execute("BEGIN IMMEDIATE")
            yield app.using(connection)


CHILD = {"spawned": ["child"], "sent": ["hello"], "emitted": True, "victim": "cancelled"}
TWICE = {"spawned": ["child"] * 2, "sent": ["hello"] * 2, "emitted": True, "victim": "cancelled"}
NOTHING = {"spawned": [], "sent": [], "emitted": False, "victim": "sleeping"}

PLACES = {
    "between steps": (CHILD, lambda ctx, *to: plainly(*to)),
    "step": (CHILD, lambda ctx, *to: ctx.step("write", plainly, *to)),
    "retried step": (TWICE, lambda ctx, *to: ctx.step(twice("write"), retried, plainly, *to)),
    "timed step": (CHILD, lambda ctx, *to: ctx.step(Step("write", timeout="1h"), plainly, *to)),
    "ctx.transaction, tx": (CHILD, lambda ctx, *to: ctx.transaction("write", through, *to)),
    "ctx.transaction, plain": (CHILD, lambda ctx, *to: ctx.transaction("write", beside, *to)),
    "ctx.transaction, plain, rolled back": (
        NOTHING,
        lambda ctx, *to: ctx.transaction("write", regretted(beside), *to),
    ),
    "app.transaction between steps": (CHILD, lambda ctx, *to: within(app.transaction, through, *to)),
    "app.transaction between steps, plain": (CHILD, lambda ctx, *to: within(app.transaction, beside, *to)),
    "app.transaction between steps, plain, rolled back": (
        NOTHING,
        lambda ctx, *to: regretted_in_each_replay(*to),
    ),
    "app.transaction in retried ctx.transaction": (
        CHILD,
        lambda ctx, *to: ctx.transaction(
            twice("write"), lambda _: retried(within, app.transaction, through, *to)
        ),
    ),
    "app.transaction in step, tx": (
        CHILD,
        lambda ctx, *to: ctx.step("write", within, app.transaction, through, *to),
    ),
    "app.transaction in step, plain": (
        CHILD,
        lambda ctx, *to: ctx.step("write", within, app.transaction, beside, *to),
    ),
    "app.transaction in step, plain, rolled back": (
        NOTHING,
        lambda ctx, *to: ctx.step("write", within, app.transaction, regretted(beside), *to),
    ),
    "using between steps": (CHILD, lambda ctx, *to: within(own_connection, through, *to)),
    "using in retried step": (
        TWICE,
        lambda ctx, *to: ctx.step(twice("write"), retried, within, own_connection, through, *to),
    ),
    "using in step, rolled back": (
        NOTHING,
        lambda ctx, *to: ctx.step("write", within, own_connection, regretted(through), *to),
    ),
}
if os.environ["WITH_SQLALCHEMY"]:
    from sqlalchemy import NullPool, create_engine, text
    from sqlalchemy.orm import Session

    IS_FILE = not STORE.startswith("postgresql:")
    database = create_engine(
        f"sqlite:///{STORE}?timeout=60" if IS_FILE else STORE.replace(":", "+psycopg:", 1), poolclass=NullPool
    )

    @contextmanager
    def own_session():
        with Session(database) as session, session.begin():
            if IS_FILE:
                session.execute(text("PRAGMA wal_autocheckpoint=0"))
                session.execute(text("BEGIN IMMEDIATE"))
            yield app.using(session)

    PLACES |= {
        "session between steps": (CHILD, lambda ctx, *to: within(own_session, through, *to)),
        "session in retried step": (
            TWICE,
            lambda ctx, *to: ctx.step(twice("write"), retried, within, own_session, through, *to),
        ),
        "session in step, rolled back": (
            NOTHING,
            lambda ctx, *to: ctx.step("write", within, own_session, regretted(through), *to),
        ),
    }
if IN_DJANGO:
    import django
    from django.db import connection
    from django.db.transaction import atomic

    if django.VERSION >= (6,):
        from django.tasks import task
    else:
        from django_tasks import task

    @task
    def django_mark() -> None: ...

    def enqueue(_, receiver: str, victim: str) -> None:
        django_mark.enqueue()
        app.using(connection).send(receiver, "hello")
        app.emit(case_name())
        double.handle(victim).cancel()

    PLACES |= {
        "enqueue between steps": (CHILD, lambda ctx, *to: within(atomic, enqueue, *to)),
        "enqueue in atomic": (
            TWICE,
            lambda ctx, *to: ctx.step(twice("write"), retried, within, atomic, enqueue, *to),
        ),
        "enqueue in atomic, rolled back": (
            NOTHING,
            lambda ctx, *to: ctx.step("write", within, atomic, regretted(enqueue), *to),
        ),
    }


def written(sent: list[str], victim: str) -> dict:
    marks = [each for each in app.find(meta={"case": case_name()}) if each.name.endswith("mark")]
    spawned = ["child" if each.parent_id else "no child" for each in marks]
    return {
        "spawned": spawned,
        "sent": sent,
        "emitted": not app.emit(case_name()),
        "victim": app.info(victim).state,
    }


@app.task
def writes(ctx: Context, place: str) -> dict:
    receiver, victim = inbox.spawn(), double.options(delay="1d").spawn(0)
    try:
        PLACES[place][1](ctx, receiver.task_id, victim.task_id)
    except StepFailed as error:
        if not isinstance(error.__cause__, GiveUp):
            raise
    replay(ctx)
    receiver.send("end")
    return ctx.step("look", written, receiver.result(), victim.task_id)


for place, (result, _) in PLACES.items():
    CASES[f"writes: {place}"] = Case(writes, (place,), result, [], set())


# --- steps, tables and state --------------------------------------------------------------------------------


@dataclass
class Share:
    part: Fraction


def halve(share: Share) -> Share:
    return Share(share.part / 2)


@case(["steps", "default", 1, None, True, "a/b", True, "1/6"], ["start", "first", "start", "second"])
def steps(ctx: Context):
    note("start")
    ctx.step("first", note, "first")
    name = ctx.scope("a").step("b", lambda: ctx.current_step.name)
    is_same = ctx.step("key", ctx.step_key) == ctx.step_key("key")
    half, is_new = ctx.step("halve", halve, Share(Fraction(1, 3))), ctx.patched("new")
    replay(ctx)
    ctx.step("second", note, "second")
    return [ctx.name, ctx.queue, ctx.attempt, ctx.scheduled_for, is_new, name, is_same, str(half.part)]


def add_row(tx) -> None:
    tx.execute("INSERT INTO book VALUES (?)", [case_name()])
    fail_at_first()


def count_rows(tx) -> int:
    return tx.execute("SELECT count(*) FROM book WHERE entry = ?", [case_name()])[0][0]


@case(1)
def table_in_transaction(ctx: Context):
    ctx.transaction(twice("add"), add_row)
    replay(ctx)
    return ctx.transaction("count", count_rows)


def count() -> int:
    return app.engine.update_state(namespace="counts", key=case_name(), fn=lambda old: old + 1, default=0)


@case(8)
def state(ctx: Context):
    ctx.step("set", app.engine.set_state, namespace="counts", key=ctx.name, value=7)
    ctx.step("count", count)
    replay(ctx)
    return ctx.step("get", app.engine.get_state, namespace="counts", key=ctx.name)


@case(1)
def state_in_transaction(ctx: Context):
    ctx.transaction(twice("count"), lambda tx: retried(count))
    return ctx.step("get", app.engine.get_state, namespace="counts", key=ctx.name)


@case(0)
def transaction_without_context():
    with suppress(GiveUp), app.transaction() as tx:
        tx.spawn(mark)
        raise GiveUp("roll back")
    return len(app.find(name="mark", meta={"case": case_name()}))


@case(2, ["attempt 1", "attempt 2"], attempts=2, retry=AT_ONCE)
def task_retry():
    dura.raise_if_cancelled()
    note(f"attempt {(attempt := dura.current_context().attempt)}")
    return 2 // (attempt - 1)


class DeclinedError(Exception): ...


def decline() -> None:
    raise DeclinedError(note("declined"))


@case(True, ["declined"], expect=dura.Expect(finish_within="1h"), was="former_name")
def own_exception(ctx: Context):
    try:
        ctx.step(Step("pay", attempts=3, give_up_on=DeclinedError, irreversible=True), decline)
    except StepFailed as error:
        replay(ctx)
        return type(error.__cause__) is DeclinedError


def busy_at_first() -> str:
    if count() == 1:
        raise dura.RetryAfter(0.05)
    return "free"


@case(["free", True, "late", "late", 5])
def waits(ctx: Context):
    app.emit("ready", 5)
    return [
        ctx.step("busy", busy_at_first),
        ctx.poll("poll", lambda: count() == 4, every=0.1),
        ctx.wait_for_event("never", timeout=0.05, default="late"),
        ctx.receive("nothing", timeout=0.05, default="late"),
        ctx.wait_for_event("ready", int),
    ]


@case(1, ["round 0", "round 1"])
def restart(ctx: Context, number: int = 0):
    ctx.step("work", note, f"round {number}")
    return number or ctx.restart(1)


# --- children, limits and schedules -------------------------------------------------------------------------


@case([[2, 4], [6, 8], [10], [1], 2, True, ["completed", 3]])
def children(ctx: Context):
    keyed = double.options(key="one", priority=3)
    first, second, again = keyed.spawn(1), ctx.spawn(double, 2), keyed.spawn(1)
    both, mapped, tried = (
        ctx.gather(first, second),
        ctx.map("map", double, [3, 4]),
        ctx.try_map("try", double, [5, -1]),
    )
    found, seen = (
        double.handle(key="one").result(),
        ctx.step("look", lambda: [first.status(), first.info().priority]),
    )
    return [
        list(both),
        list(mapped),
        list(tried.results),
        [each.index for each in tried.failures],
        found,
        again.task_id == first.task_id,
        seen,
    ]


def alone(number: int) -> None:
    note("in")
    time.sleep(0.05)
    note("out")


limited = app.task(alone, name="limited", limit=Limit("one"))
queued = app.task(alone, name="queued", queue="narrow")
app.queue("narrow", concurrency=1)


@case(None, ["in", "out"] * 3)
def limit(ctx: Context):
    ctx.map("all", limited, range(3))


@case(None, ["in", "out"] * 3, needs="queue_limits")
def queue_limit(ctx: Context):
    ctx.map("all", queued, range(3))


@app.task(rate=Rate("daily", 1, per="1d"))
def rated() -> None:
    note("task")


@case("held back", ["task", "step", "step"])
def rates(ctx: Context):
    rated.spawn().result()
    for name in "ab":
        ctx.step(Step(name, rate=Rate("quick", 1, per=0.1)), note, "step")
    with suppress(dura.EventTimeout):
        return rated.spawn().result(timeout=0.3)
    return "held back"


@app.task(debounce=Debounce("page", "1d"))
def index(version: int) -> None: ...


@case([{"version": 2}])
def debounce(ctx: Context):
    index.spawn(1)
    index.spawn(2)
    replay(ctx)
    return [each.params for each in app.find(name="index")]


@app.task
def tick(ctx: Context, event: str) -> None:
    app.emit(event, ctx.scheduled_for is not None)


app.schedule("declared", dura.Every(1), tick, "declared")


@case([True, True, ["added"], True, None], needs="schedules")
def schedules(ctx: Context):
    app.add_schedule("added", 0.5, tick, "added")
    ticks = [ctx.wait_for_event("declared"), ctx.wait_for_event("added")]
    names, was_removed = (
        ctx.step("list", lambda: [each.name for each in app.added_schedules()]),
        app.remove_schedule("added"),
    )
    replay(ctx)
    return [*ticks, names, was_removed, app.added_schedule("added")]


# --- threads and processes of the task's own ----------------------------------------------------------------


def spawn_double(number: int) -> str:
    return double.spawn(number).task_id


def on_threads() -> list[str]:
    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(copy_context().run, spawn_double, number) for number in (1, 2)]
    return [call.result() for call in calls]


def in_forks() -> list[str]:
    # Each pool has one process, so that both forks certainly get an item.
    fork = multiprocessing.get_context("fork")
    with fork.Pool(1) as first, fork.Pool(1) as second:
        return [first.apply(spawn_double, [1]), second.apply(spawn_double, [2])]


def doubled_children(ctx: Context, spawn_all) -> list:
    children = [double.handle(each) for each in ctx.step("spawn", spawn_all)]
    parents = ctx.step("look", lambda: [each.info().parent_id for each in children])
    return [[each.result() for each in children], parents == [ctx.task_id] * 2]


@case([[2, 4], True])
def thread_pool(ctx: Context):
    return doubled_children(ctx, on_threads)


@app.task
def forking_pool(ctx: Context):
    return doubled_children(ctx, in_forks)


FORKING: dict[str, Case] = {}
"""Cases that run alone, since a fork would copy the locks of the connections that other cases have opened."""

if "fork" in multiprocessing.get_all_start_methods():
    FORKING["forking_pool"] = Case(forking_pool, (), [[2, 4], True], [], set())


def run_program() -> str:
    note("run")
    return subprocess.check_output([sys.executable, "-IS", "-c", "print(6 * 7)"], text=True).strip()


@case("42", ["run"])
def program(ctx: Context):
    printed = ctx.step("run", run_program)
    replay(ctx)
    return printed


# --- questions, failures and undo steps ---------------------------------------------------------------------


@app.on_question
@app.task
def clerk(notice: dura.Notice) -> None:
    answers = {"ship": True, "boxes": 3, "colour": "red", "charge": {"result": "paid"}}
    if notice.step == "sure":
        app.emit("asked")
        return
    app.answer(notice.task_id, answers.get(notice.step, "fail"), question=notice.step, by="clerk")


@app.on_failure
@app.task
def alarm(notice: dura.Notice) -> None:
    app.emit(f"failed {notice.task_id}", notice.error)


QUESTIONS = Question("boxes", "How many?", int), Question("colour", "Which?", str)


@case([True, 3, "red"])
def questions(ctx: Context):
    return [ctx.ask("ship", "Ship it?"), *ctx.ask_all(*QUESTIONS)]


def charge() -> str:
    note("charge")
    raise ConnectionError


@case("paid", ["charge"])
def once(ctx: Context):
    return ctx.step(Step("charge", once=True), charge)


@app.task(ask_before_undo=True)
def booking(ctx: Context, pause: float) -> None:
    ctx.step("book", note, "book")
    ctx.on_failure("refund", note, "refund")
    with ctx.on_exit("unlock", note, "unlock"):
        app.emit(f"booked {ctx.task_id}")
        ctx.sleep("pause", pause)
    raise LookupError


@case(["LookupError", "LookupError"], ["book", "unlock", "refund"])
def undo(ctx: Context):
    child = booking.spawn(0.05)
    return [failure_of(child), ctx.wait_for_event(f"failed {child.task_id}")]


@case(None, ["book", "unlock", "refund"])
def undo_after_cancel(ctx: Context):
    child = booking.spawn(3600)
    ctx.wait_for_event(f"booked {child.task_id}")
    child.cancel()
    return failure_of(child)


def hang() -> None:
    while True:
        dura.raise_if_cancelled()
        time.sleep(0.05)


@app.task
def spins() -> None:
    app.emit("spinning")
    hang()


@case(None, needs="threads")
def cancel_while_running(ctx: Context):
    child = spins.spawn()
    ctx.wait_for_event("spinning")
    child.cancel()
    return failure_of(child)


@app.task(timeout=0.05, attempts=1)
def slow() -> None:
    hang()


@case(["StepTimeout", "TimeoutError", "DeadlineExceeded"])
def timeouts(ctx: Context):
    late = [slow.spawn(), inbox.options(deadline=0.2).spawn()]
    try:
        return ctx.step(Step("hang", timeout=0.05), hang)
    except StepFailed as error:
        return [type(error.__cause__).__name__, *map(failure_of, late)]


# --- streams, progress, logs and hooks ----------------------------------------------------------------------


def write_text(ctx: Context | AsyncContext) -> None:
    ctx.publish("draft")
    ctx.withdraw()
    ctx.publish("text")


@app.task
def author(ctx: Context) -> None:
    ctx.publish("title")
    log.info("writing")  # A replay in another process may repeat a warning.
    ctx.step("write", write_text, ctx)
    replay(ctx)
    ctx.progress(1, 2, "half")


def kept(items) -> list[str]:
    return [
        item.value
        for item in items
        if item.since is None
        and not any(later.withdraws(item) for later in items if later.number > item.number)
    ]


def stored_lines(task_id: str) -> int | None:
    with dura.Monitor(app.engine.db_path) as monitor:
        task = monitor.snapshot(dura.records.Want(task_id=task_id)).task
    return sum(str(run.log).count("writing") for run in task.attempts) or None


@case([["title", "text"], "half"])
def reports(ctx: Context):
    child = author.spawn()
    child.result()
    return [
        ctx.step("read", lambda: kept(list(child.stream(str)))),
        ctx.poll("progress", lambda: getattr(child.info().progress, "note", None), every=0.2),
    ]


@case(1, needs="logs")
def logs(ctx: Context):
    child = author.spawn()
    child.result()
    return ctx.poll("log", stored_lines, child.task_id, every=0.2)


tenant = ContextVar("tenant")


class Hooks:
    loop = None

    def spawning(self, spawn):
        if spawn.name == "hooked":
            spawn.meta["tenant"] = note("spawning")
        yield

    def running(self, ctx):
        tenant.set(ctx.meta.get("tenant"))
        ctx.locals["hook"] = "running"
        yield

    def stepping(self, ctx, step):
        if ctx.name == "hooked":
            note(f"stepping {step.name}")
        yield

    def ended(self, ctx, info, error):
        if ctx.name == "hooked":
            app.emit("ended", note(info.state, "hooks"))

    async def serving(self):
        Hooks.loop = asyncio.get_running_loop()
        yield


app.hook(Hooks())


@app.task
def hooked(ctx: Context):
    return [ctx.step("read", lambda: tenant.get()), ctx.locals["hook"]]


@case([["spawning", "running"], "completed"], ["spawning", "stepping read", "completed"])
def hooks(ctx: Context):
    return [hooked.spawn().result(), ctx.wait_for_event("ended")]


# --- async tasks --------------------------------------------------------------------------------------------


async def anote(effect: str) -> str:
    return note(effect)


@case(
    ["async_steps", "default", None, "running", True, "a/b", True, True, True, "StepTimeout"],
    ["one", "two", "exit"],
    needs="async",
)
async def async_steps(ctx: AsyncContext, is_restarted: bool = False):
    if not is_restarted:
        await ctx.restart(ctx.attempt == 1)
    found = [
        ctx.name,
        ctx.queue,
        ctx.scheduled_for,
        ctx.locals["hook"],
        Hooks.loop is asyncio.get_running_loop(),
    ]
    found += [
        await ctx.scope("a").step("b", lambda: ctx.current_step.name),
        await ctx.step("key", ctx.step_key) == ctx.step_key("key"),
    ]
    found += [ctx.patched("old"), await ctx.apatched("new")]
    async with ctx.on_exit("exit", anote, "exit"):
        await ctx.step("one", anote, "one")
        await replay(ctx)
        await ctx.step("two", note, "two")
    try:
        await ctx.step(Step("slow", timeout=0.05), asyncio.sleep, 3600)
    except StepFailed as error:
        return [*found, type(error.__cause__).__name__]


@case([True, [3, "red"], True, "late", "late"], needs="async")
async def async_waits(ctx: AsyncContext):
    return [
        await ctx.ask("ship", "Ship it?"),
        await ctx.ask_all(*QUESTIONS),
        await ctx.poll("poll", lambda: count() == 2, every=0.1),
        await ctx.wait_for_event("never", timeout=0.05, default="late"),
        await ctx.receive("nothing", timeout=0.05, default="late"),
    ]


@app.task
def unsure(ctx: Context) -> bool:
    return ctx.ask("sure", "Are you sure?")


@case(False, needs="async")
async def async_answer(ctx: AsyncContext):
    child = await unsure.aspawn()
    await ctx.wait_for_event("asked")
    await app.aanswer(child, False)
    await replay(ctx)
    return await child.aresult()


@app.task
async def async_author(ctx: AsyncContext) -> None:
    ctx.on_failure("retract", anote, "retract")
    ctx.publish("title")
    ctx.progress(1)
    await ctx.step("write", write_text, ctx)
    raise GiveUp(ctx.task_id)


async def look_at(key: str) -> list:
    handle = await async_author.ahandle(key=key)
    infos = [await handle.ainfo(), await app.ainfo(handle.task_id), *await app.afind(name="async_author")]
    return [
        await handle.astatus(),
        *{each.name for each in infos},
        kept([item async for item in handle.astream(str)]),
    ]


@case([[2, 4], [6], [8], ["failed", "async_author", ["title", "text"]]], ["retract"], needs="async")
async def async_children(ctx: AsyncContext):
    both = await ctx.gather(await ctx.spawn(double, 1), await double.aspawn(2))
    mapped, tried = await asyncio.gather(ctx.map("map", double, [3]), ctx.try_map("try", double, [4, -1]))
    with suppress(TaskFailed):
        await (await async_author.options(key="book").aspawn()).aresult()
    return [list(both), list(mapped), list(tried.results), await ctx.step("look", look_at, "book")]


@case(1, needs="async")
async def async_table_in_transaction(ctx: AsyncContext):
    await ctx.transaction(twice("add"), add_row)
    await replay(ctx)
    return await ctx.transaction("count", count_rows)


async def awaited(receiver: str, victim: str) -> None:
    await mark.aspawn()
    await inbox.handle(receiver).asend("hello")
    await app.aemit(case_name())
    await double.handle(victim).acancel()


ASYNC_PLACES = {
    "between steps": lambda ctx, *to: awaited(*to),
    "step": lambda ctx, *to: ctx.step("write", awaited, *to),
    "ctx.transaction, tx": lambda ctx, *to: ctx.transaction("write", through, *to),
}


@app.task
async def async_writes(ctx: AsyncContext, place: str) -> dict:
    receiver, victim = await inbox.aspawn(), await double.options(delay="1d").aspawn(0)
    await ASYNC_PLACES[place](ctx, receiver.task_id, victim.task_id)
    await replay(ctx)
    await receiver.asend("end")
    return await ctx.step("look", written, await receiver.aresult(), victim.task_id)


CASES |= {
    f"async writes: {place}": Case(async_writes, (place,), CHILD, [], {"async"}) for place in ASYNC_PLACES
}


# --- the loss of a process ----------------------------------------------------------------------------------


def add_row_and_die(tx) -> None:
    tx.execute("INSERT INTO book VALUES (?)", [case_name()])
    count()
    note("write")
    if not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)


@app.task
def killed(ctx: Context):
    ctx.step("before", note, "before")
    ctx.transaction("add", add_row_and_die)
    counted = ctx.step("get", app.engine.get_state, namespace="counts", key=case_name())
    return {"rows": ctx.transaction("count", count_rows), "counted": counted, "attempt": ctx.attempt}


leaked: list[bytes] = []


def leak() -> None:
    note("leak")
    leaked.append(b"x" * 200 * 2**20)


@app.task
def leaking(ctx: Context):
    ctx.step("leak", leak)
    ctx.poll("replaced", lambda: not leaked, every=0.2)
    ctx.transaction(twice("add"), add_row)
    return ctx.transaction("count", count_rows)


def edit() -> None:
    note("edit")
    # Writing in place could count as two changes.
    Path("edition.new").write_text("NUMBER = 2")
    Path("edition.new").replace("edition.py")


@app.task
def edited(ctx: Context):
    ctx.step("edit", edit)
    ctx.poll("reloaded", lambda: edition.NUMBER == 2, every=0.2)
    ctx.transaction(twice("add"), add_row)
    return ctx.transaction("count", count_rows)


DISRUPTIONS = {
    "kill": Case(killed, (), {"rows": 1, "counted": 1, "attempt": 1}, ["before", "write", "write"], set()),
    "leak": Case(leaking, (), 1, ["leak"], set()),
    "edit": Case(edited, (), 1, ["edit"], set()),
}
"""Cases that end their process. Each runs alone, since it could make other cases repeat an effect."""


if __name__ == "__main__":
    how, processes, *store = sys.argv[1:]
    if store:
        app.use(dura.DurableEngine(*store))
    if how == "run":
        app.run(processes=int(processes))
    else:
        app.register_rules()
        dura.run_workers(app.engine, handlers=app.handlers(), worker_count=4, processes=int(processes))
