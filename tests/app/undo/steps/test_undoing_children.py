"""A task stops its family before its `on_failure` steps, and no requeue revives that family afterwards."""

import subprocess
import sys
import threading
from contextlib import closing, suppress

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Dura,
    DurableEngine,
    EventTimeout,
    GiveUp,
    InvalidValue,
    Limit,
    Rate,
    Step,
    StepFailed,
    TaskFailed,
)
from dura.app.execution.steps import abandoned_calls
from dura.base.text.display import short_id
from dura.cli import main
from dura.store.operators.audit_log import Actor
from dura.store.operators.task_with_run import Seen
from dura.store.undo import cancel
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.clocks import ManualClock
from support.stores.stores import rows


class Shop:
    """Orders with a deadline of an hour. The carrier takes a parcel once the event of its name is emitted."""

    def __init__(self, sandbox, capsys):
        self.app = app = Dura("app.db", attempts=30)
        self.ledger, self.is_down = [], True
        self._sandbox, self._capsys = sandbox, capsys

        @app.task
        def ship(ctx: Context, parcel: str) -> None:
            ctx.wait_for_event(parcel)
            ctx.step("ship", self.ledger.append, parcel)

        @app.task
        def fragile(ctx: Context, asks: bool) -> None:
            if asks:
                ctx.on_failure("unpack", self.ledger.append, "unpack")
            ctx.step(Step("ship", attempts=1), self._call_carrier)

        @app.task
        def relay(ctx: Context, name: str, argument: str | bool) -> None:
            {"ship": ship, "fragile": fragile}[name].spawn(argument).result()

        self.ship, self.fragile, self.relay = ship, fragile, relay

    def _call_carrier(self):
        if self.is_down:
            raise ConnectionError("503")
        self.ledger.append("a")

    def order(self, rest, kind="ordinary", **options):
        @task_of(self.app, kind, **{"deadline": "1h"} | options)
        async def order(ctx: AsyncContext) -> None:
            ctx.on_failure("refund", self.ledger.append, "refund")
            await rest(self, ctx)

        handle = order.spawn()
        self._sandbox.drain()
        return handle

    def recover_late(self):
        self._sandbox.advance(minutes=61)
        self.app.emit("a")
        self.app.emit("b")
        self._sandbox.drain()

    def command(self, name, *words):
        return self.run([name, str(self.app.engine.database.address), *words])

    def run(self, words):
        self._capsys.readouterr()
        main(words)
        self._sandbox.drain()
        return " ".join("".join(self._capsys.readouterr()).split())

    def states(self, name):
        return [each.state for each in self.app.find(name=name)]


@pytest.fixture
def shop(sandbox, capsys):
    shop = Shop(sandbox, capsys)
    yield shop
    assert not list(shop.app.engine.check())


async def result(ctx, task, *arguments, timeout=None):
    handle = await ctx.spawn(task, *arguments)
    return await handle.aresult(timeout) if isinstance(ctx, AsyncContext) else handle.result(timeout)


async def gather(shop, ctx):
    await ctx.gather(await ctx.spawn(shop.ship, "a"), await ctx.spawn(shop.ship, "b"))


async def by_id(shop, ctx):
    await ctx.gather(shop.ship.handle(await ctx.step("start", lambda: shop.ship.spawn("a").task_id)))


WAITS = {
    "result": lambda shop, ctx: result(ctx, shop.ship, "a"),
    "gather": gather,
    "map": lambda shop, ctx: ctx.map("all", shop.ship, ["a", "b"]),
    "grandchild": lambda shop, ctx: result(ctx, shop.relay, "ship", "a"),
    "own key": lambda shop, ctx: result(ctx, shop.ship.options(key=f"ship {ctx.task_id}"), "a"),
    "other key": lambda shop, ctx: result(ctx, shop.ship.options(key="ship 42"), "a"),
    "id": by_id,
}

# --- which children are cancelled -------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("how", WAITS)
def test_a_refunded_order_is_not_shipped(shop, kind, how):
    shop.order(WAITS[how], kind)
    shop.recover_late()
    assert shop.ledger == ["refund"]


@both_kinds
def test_a_timeout_is_not_retried_while_the_child_could_ship(shop, kind):
    shop.order(lambda shop, ctx: result(ctx, shop.ship, "a", timeout="1h"), kind, deadline=None)
    shop.recover_late()
    assert shop.ledger == ["refund"]


@both_kinds
@pytest.mark.parametrize("has_grandchild", [False, True])
def test_a_timeout_is_retried_beside_a_child_that_is_not_the_tasks_own(shop, sandbox, kind, has_grandchild):
    task, arguments = (shop.relay, ["ship", "a"]) if has_grandchild else (shop.ship, ["a"])
    (child := task.options(key="parcel 42")).spawn(*arguments)  # The program wants this work too.
    order = shop.order(
        lambda shop, ctx: result(ctx, child, *arguments, timeout="1h"), kind, deadline=None, attempts=2
    )
    sandbox.advance(hours=1)
    assert shop.ledger == []
    shop.recover_late()
    assert (order.status(), shop.ledger) == ("failed", ["refund", "a"])


@both_kinds
def test_a_timeout_skips_its_retries_if_only_one_of_the_children_is_the_tasks_own(shop, sandbox, kind):
    async def rest(shop, ctx):
        await ctx.spawn(shared, "a")
        await result(ctx, shop.ship, "b", timeout="1h")

    (shared := shop.ship.options(key="parcel 42")).spawn("a")
    shop.order(rest, kind, deadline=None)
    sandbox.advance(hours=1)
    assert shop.ledger == ["refund"]
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


@both_kinds
@pytest.mark.parametrize("why", ["child has ended", "option is off", "no undo step", "error may pass"])
def test_retries_are_skipped_only_to_stop_a_child_sooner(shop, sandbox, kind, why):
    @task_of(shop.app, kind, attempts=2, undo_cancels_children=why != "option is off", ask_before_undo=False)
    async def order(ctx: AsyncContext) -> None:
        if why != "no undo step":
            ctx.on_failure("refund", shop.ledger.append, "refund")
        await ctx.spawn(shop.ship, "a")
        if why == "error may pass":
            await ctx.sleep("pack", "1h")
            raise ConnectionError
        await ctx.wait_for_event("signed", timeout="1h")

    if why == "child has ended":
        shop.app.emit("a")
    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status() == "failed", "refund" in shop.ledger) == (False, False)
    sandbox.advance(hours=1)
    assert (handle.status(), "refund" in shop.ledger) == ("failed", why != "no undo step")


@both_kinds
def test_a_child_that_asks_is_undone_too(shop, kind):
    shop.order(lambda shop, ctx: result(ctx, shop.fragile, True), kind)
    assert len(shop.app.engine.open_questions()) == 1
    shop.recover_late()
    assert shop.ledger == ["unpack", "refund"]
    assert not shop.app.engine.open_questions()


@both_kinds
@pytest.mark.parametrize("how", ["result", "own key", "other key", "grandchild"])
def test_a_requeue_ships_once(shop, sandbox, kind, how):
    order = shop.order(WAITS[how], kind)
    shop.recover_late()
    shop.app.engine.requeue_task(order.task_id, allow="*")
    sandbox.drain()
    assert shop.ledger == ["refund", "a"]


def test_a_cancellation_can_still_keep_the_children(shop):
    shop.order(WAITS["result"]).cancel(children=False)
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


def test_on_exit_alone_cancels_nothing(shop):
    @shop.app.task(deadline="1h")
    def build(ctx: Context) -> None:
        with ctx.on_exit("clean", shop.ledger.append, "clean"):
            shop.ship.spawn("a").result()

    build.spawn()
    shop.recover_late()
    assert shop.ledger == ["clean", "a"]


def test_the_option_must_be_a_boolean(shop):
    with pytest.raises(InvalidValue, match="undo_cancels_children must be True or False"):
        Dura("other.db", undo_cancels_children="false")
    with pytest.raises(InvalidValue, match="undo_cancels_children must be True or False"):
        shop.order(gather, undo_cancels_children=1)


KILLED = """
import os, sys, time
from dura import Context, Dura

app = Dura(sys.argv[1])

@app.task(name="ship", queue="carrier")
def ship() -> None: ...

@app.task(name="order")
def order(ctx: Context) -> None:
    ctx.on_failure("refund", os._exit, 9)
    ship.spawn().result(timeout=0.01)

print(order.spawn().task_id, flush=True)
app.run(queues=["default"])
"""


@pytest.mark.session
def test_a_death_before_the_refund_and_a_deploy_without_the_option_ship_nothing(path, done):
    died = subprocess.run(
        [sys.executable, "-c", KILLED, str(path)], capture_output=True, text=True, timeout=120, check=False
    )
    assert died.returncode == 9, died.stderr
    app, children = Dura(path, undo_cancels_children=False), []
    ship = app.task(name="ship", queue="carrier")(lambda: done.append("ship"))

    @app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        children.append(ship.spawn())
        children[-1].result(timeout=0.01)

    with closing(app.engine), app.workers():
        wait_until(lambda: order.handle(died.stdout.strip()).status() == "failed")
        assert (done, app.info(children[0].task_id).state) == (["refund"], "cancelled")


def test_without_the_option_the_child_goes_on(shop):
    shop.order(WAITS["result"], undo_cancels_children=False)
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


@pytest.mark.parametrize("refunds", [True, False])
def test_only_undo_steps_reach_below_a_child_that_has_ended(shop, sandbox, refunds):
    @shop.app.task
    def warehouse(ctx: Context) -> None:
        shop.ship.spawn("a")

    @shop.app.task
    def order(ctx: Context) -> None:
        if refunds:
            ctx.on_failure("refund", shop.ledger.append, "refund")
        warehouse.spawn().result()
        ctx.sleep("returns", "14d")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    shop.recover_late()
    assert shop.ledger == (["refund"] if refunds else ["a"])


def test_one_transaction_cancels_a_whole_family(shop, sandbox):
    job = shop.app.task(name="job", queue="paused")(lambda number: None)

    @shop.app.task
    def branch(ctx: Context, size: int) -> None:
        ctx.map("jobs", job, range(size))

    shop.app.engine.pause_queue("paused")
    order = shop.order(lambda _, ctx: ctx.map("branches", branch, [1, 300]))
    shop.app.engine.database.write(lambda tx: cancel.cancel(tx, order.task_id, Seen(), Actor()))
    assert shop.app.engine.task_counts_by_state() == {"cancelled": 301, "pending": 3}


# --- work that is due ---------------------------------------------------------------------------------------


def gives_up_after(shop, child, kind="ordinary", **options):
    """Place an order that spawns `child`, does not wait for it, and gives up ten seconds later."""

    async def rest(_, ctx):
        await ctx.spawn(child)
        await ctx.sleep("check", 10)
        raise GiveUp("declined")

    return shop.order(rest, kind, deadline=None, **options)


@both_kinds
@pytest.mark.parametrize("behind", ["pause", "retry", "limit", "rate"])
def test_a_receipt_that_is_due_goes_out_before_the_refund(shop, sandbox, kind, behind):
    options = {"limit": {"limit": Limit("mail", 1)}, "rate": {"rate": Rate("mail", 1, per="10m")}}.get(
        behind, {}
    )

    @shop.app.task(queue="mail", **options)
    def receipt(ctx: Context, is_first: bool = False) -> None:
        if is_first:
            ctx.sleep("busy", "10m")
        else:
            ctx.step("mail", shop._call_carrier)

    shop.is_down = behind == "retry"
    receipt.spawn(is_first=True)
    sandbox.drain()
    if behind == "pause":
        shop.app.engine.pause_queue("mail")
    order = gives_up_after(shop, receipt, kind)
    sandbox.advance("1m")
    assert (shop.ledger, order.status()) == ([], "sleeping")
    shop.is_down = False
    shop.app.engine.resume_queue("mail")
    sandbox.advance("1h")
    assert (shop.ledger, order.status()) == (["a", "refund"], "failed")


STOPS = {
    "sleep": lambda shop, ctx: ctx.sleep("later", "1h"),
    "event": lambda shop, ctx: ctx.wait_for_event("b"),
    "child": lambda shop, ctx: result(ctx, shop.ship, "b"),
    "map": lambda shop, ctx: ctx.map("all", shop.ship, ["b"]),
    "irreversible": lambda shop, ctx: ctx.step(Step("ship", irreversible=True), shop.ledger.append, "ship"),
    "accident": lambda shop, ctx: ctx.step(Step("ship", attempts=1), shop._call_carrier),
}


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("stop", STOPS)
@pytest.mark.parametrize("is_grandchild", [False, True])
def test_a_child_that_finishes_its_work_stops_at_a_wait(shop, sandbox, caplog, kind, stop, is_grandchild):
    @task_of(shop.app, kind, queue="slow")
    async def parcel(ctx: AsyncContext) -> None:
        await ctx.step("pack", shop.ledger.append, "pack")
        ctx.on_failure("unpack", shop.ledger.append, "unpack")
        await STOPS[stop](shop, ctx)
        await ctx.step("leave", shop.ledger.append, "leave")

    warehouse = shop.app.task(name="warehouse", queue="slow")(lambda: parcel.spawn().task_id)
    shop.app.engine.pause_queue("slow")
    gives_up_after(shop, warehouse if is_grandchild else parcel)
    sandbox.advance("1m")
    shop.app.engine.resume_queue("slow")
    sandbox.advance("1m")
    assert shop.ledger == ["pack", "unpack", "refund"]
    warnings = [each.message for each in caplog.records if each.levelname == "WARNING"]
    assert stop == "accident" or not warnings
    shop.recover_late()
    assert shop.ledger == ["pack", "unpack", "refund"]


def test_a_delayed_child_is_cancelled(shop, sandbox):
    mail = shop.app.task(name="mail")(lambda: shop.ledger.append("mail"))
    gives_up_after(shop, mail.options(delay="1h"))
    sandbox.advance("2h")
    assert shop.ledger == ["refund"]


def test_a_parent_sleeps_while_it_waits_and_says_for_whom(shop, sandbox):
    receipt = shop.app.task(name="receipt", queue="mail")(lambda: None)
    shop.app.engine.pause_queue("mail")
    order = gives_up_after(shop, receipt)
    sandbox.advance("1m")
    claims = "SELECT max(claim_token) FROM runs"
    before = rows(shop.app.engine.db_path, claims)
    sandbox.advance("1d")
    assert rows(shop.app.engine.db_path, claims) == before
    [child] = shop.app.find(name="receipt")
    for command in ("why", "task"):
        said = shop.command(command, order.task_id)
        assert f"it is waiting for child task receipt {short_id(child.task_id)}" in said
    assert "waits for its children, before its undo steps: receipt" in said
    assert "its children" in shop.command("tasks")


@pytest.mark.parametrize("cancelled", ["receipt", "order"])
def test_a_cancellation_frees_the_refund_from_a_paused_receipt(shop, sandbox, cancelled):
    @shop.app.task(queue="mail")
    def receipt(ctx: Context) -> None:
        ctx.step("render", int)
        ctx.step("mail", shop._call_carrier)

    gives_up_after(shop, receipt)
    shop.app.engine.pause_queue("mail")
    sandbox.advance("1m")
    assert not shop.ledger
    shop.app.engine.cancel_task(shop.app.find(name=cancelled)[0].task_id)
    sandbox.drain()
    assert shop.ledger == ["refund"]


def test_a_waiting_parent_can_be_told_to_keep_its_children(shop, sandbox):
    @shop.app.task(queue="mail")
    def receipt(ctx: Context) -> None:
        ctx.sleep("later", "1h")
        ctx.step("mail", shop.ledger.append, "mail")

    shop.app.engine.pause_queue("mail")
    order = gives_up_after(shop, receipt)
    sandbox.advance("1m")
    order.cancel(children=False)
    sandbox.drain()
    shop.app.engine.resume_queue("mail")
    sandbox.advance("2h")
    assert shop.ledger == ["refund", "mail"]


def test_a_result_by_hand_lets_the_waiting_parent_decide(shop, sandbox):
    @shop.app.task
    def parcel(ctx: Context) -> None:
        ctx.step(Step("label", once=True), shop._call_carrier)
        ctx.sleep("pickup", "1d")
        ctx.step("ship", shop.ledger.append, "ship")

    shop.order(lambda _, ctx: result(ctx, parcel)).cancel()
    sandbox.advance("1m")
    assert not shop.ledger
    shop.app.engine.set_step_result(shop.app.find(name="parcel")[0].task_id, "label", None)
    sandbox.advance("2d")
    assert shop.ledger == ["refund"]


@pytest.mark.parametrize("holder", ["parent", "grandparent"])
def test_a_refund_does_not_wait_for_a_child_that_needs_a_lock_of_its_ancestors(shop, sandbox, holder):
    lock = Limit("order", 1)
    archive = shop.app.task(name="archive", limit=lock)(lambda: shop.ledger.append("archive"))

    @shop.app.task(limit=lock if holder == "parent" else None)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", shop.ledger.append, "refund")
        archive.spawn()
        raise GiveUp("declined")

    @shop.app.task(limit=None if holder == "parent" else lock)
    def basket(ctx: Context) -> None:
        order.spawn().result()

    basket.spawn()
    sandbox.advance("1m")
    assert shop.ledger == ["refund", "archive"]


def test_waiting_parents_leave_a_larger_limit_to_their_children(shop, sandbox):
    limit = Limit("shop", 2)
    archive = shop.app.task(name="archive", limit=limit)(lambda: shop.ledger.append("archive"))

    @shop.app.task(limit=limit)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", shop.ledger.append, "refund")
        archive.spawn()
        raise GiveUp("declined")

    order.spawn()
    order.spawn()
    sandbox.advance("1m")
    assert (shop.ledger[0], sorted(shop.ledger)) == ("archive", ["archive"] * 2 + ["refund"] * 2)


# --- independent children -----------------------------------------------------------------------------------


def refuse():
    raise GiveUp("sold out")


async def in_except(shop, ctx):
    try:
        await ctx.step("reserve", refuse)
    except StepFailed:
        await ctx.spawn(shop.ship, "a")
        await ctx.sleep("settle", "1m")
        raise


async def in_a_step_in_except(shop, ctx):
    try:
        await ctx.step("reserve", refuse)
    except StepFailed as error:
        await ctx.step("apologise", lambda: shop.ship.spawn("a").task_id)
        await ctx.sleep("settle", "1m")
        raise GiveUp("sorry") from error


async def in_a_step_whose_name_begins_another(shop, ctx):
    await ctx.step("notify: warehouse", lambda: shop.ship.spawn("b").task_id)
    try:
        await ctx.step("reserve", refuse)
    except StepFailed:
        await ctx.step("notify", lambda: shop.ship.spawn("a").task_id)
        raise


async def in_a_renamed_step(shop, ctx):
    try:
        await ctx.step("reserve", refuse)
    except StepFailed:
        await ctx.step(Step("apologise", was="notify"), lambda: shop.ship.spawn("a").task_id)
        raise


async def in_except_in_a_step(shop, ctx):
    def reserve():
        shop.ship.spawn("b")
        try:
            refuse()
        except GiveUp:
            shop.ship.spawn("a")
            raise

    await ctx.step("reserve", reserve)


async def in_finally(shop, ctx):
    try:
        raise GiveUp("declined")
    finally:
        await ctx.spawn(shop.ship, "a")


async def in_an_undo_step(shop, ctx):
    ctx.on_failure("apologise", lambda: shop.ship.spawn("a").task_id)
    raise GiveUp("declined")


async def after_a_handled_failure(shop, ctx):
    try:
        await ctx.step("reserve", refuse)
    except StepFailed:
        await ctx.spawn(shop.ship, "a")
    raise GiveUp("declined")


async def awaited_in_except(shop, ctx):
    try:
        await ctx.step("reserve", refuse)
    except StepFailed:
        with suppress(EventTimeout):
            await result(ctx, shop.ship, "a", timeout="1m")
        raise


@both_kinds
@pytest.mark.parametrize(
    "rest",
    [
        in_except,
        in_a_step_in_except,
        in_a_step_whose_name_begins_another,
        in_a_renamed_step,
        in_except_in_a_step,
        in_finally,
        in_an_undo_step,
        after_a_handled_failure,
        awaited_in_except,
    ],
)
def test_only_an_unawaited_reaction_to_the_final_failure_goes_on(shop, kind, rest):
    shop.order(rest, kind)
    shop.recover_late()
    assert shop.ledger == (
        ["refund"] if rest in (after_a_handled_failure, awaited_in_except) else ["refund", "a"]
    )


def test_what_on_exit_has_spawned_goes_on(shop):
    @shop.app.task
    def build(ctx: Context) -> None:
        ctx.on_failure("refund", shop.ledger.append, "refund")
        with ctx.on_exit("stop", lambda: shop.ship.spawn("a").task_id):
            ctx.step("compile", int)
        raise GiveUp("declined")

    build.spawn()
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


def test_a_task_without_a_context_reacts_to_its_failure_too(shop):
    @shop.app.task
    def warehouse() -> None:
        shop.ship.spawn("b")
        try:
            refuse()
        except GiveUp:
            shop.ship.spawn("a")
            raise

    shop.order(lambda _, ctx: result(ctx, warehouse))
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


@pytest.mark.parametrize("cancelled", [[0], [1], [0, 1], [1, 0]])
def test_a_shared_child_goes_on_until_its_last_order_is_cancelled(shop, sandbox, cancelled):
    @shop.app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", shop.ledger.append, "refund")
        shop.ship.options(key="truck").spawn("a").result()

    orders = [order.spawn(), order.spawn()]
    sandbox.drain()
    for index in cancelled:
        orders[index].cancel()
        sandbox.drain()
    shop.recover_late()
    assert shop.ledger == ["refund", "a" if len(cancelled) == 1 else "refund"]


def test_a_later_order_gets_a_new_child_for_the_key_of_one_that_was_stopped(shop, sandbox):
    rates = shop.app.task(name="rates")(lambda: shop._call_carrier()).options(key="rates of today")
    first = shop.order(lambda _, ctx: result(ctx, rates), deadline="5m")
    sandbox.advance("6m")
    shop.is_down = False
    second = shop.app.tasks["order"].spawn()
    sandbox.drain()
    assert (first.status(), second.status(), shop.ledger) == ("failed", "completed", ["refund", "a"])


@pytest.mark.parametrize("other", ["program", "completed task"])
def test_a_child_that_somebody_else_has_asked_for_goes_on(shop, sandbox, other):
    truck = shop.ship.options(key="truck")
    if other == "program":
        truck.spawn("a")
    shop.order(lambda _, ctx: result(ctx, truck, "a"))
    if other == "completed task":
        shop.app.task(name="plan")(lambda: truck.spawn("a").task_id).spawn()
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]


# --- code that still executes -------------------------------------------------------------------------------


@pytest.mark.parametrize("has_context", [True, False])
def test_the_refund_waits_for_a_child_in_the_middle_of_its_charge(path, done, has_context):
    app, begun, may_end = Dura(path), threading.Event(), threading.Event()

    def charge() -> None:
        begun.set()
        may_end.wait(60)
        done.append("charge")

    def in_a_step(ctx: Context) -> None:
        ctx.step("charge", charge)

    child = app.task(name="child")(in_a_step if has_context else charge)

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        child.spawn().result()

    handle = order.spawn()
    with closing(app.engine), app.workers(2):
        wait_until(begun.is_set)
        handle.cancel()
        wait_until(lambda: rows(path, "SELECT 1 FROM waits WHERE step_name = 'dura.family'"))
        may_end.set()
        wait_until(lambda: handle.status() == "cancelled")
    assert done == ["charge", "refund"]


def test_the_refund_waits_for_a_function_that_has_outlived_its_deadline(path, done):
    app, has_begun, may_end = Dura(path), threading.Event(), threading.Event()

    @app.task(name="child")
    def child() -> None:
        has_begun.set()
        if may_end.wait(60):
            done.append("charge")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        child.options(deadline=5).spawn().result()

    with closing(DurableEngine(path, clock=(clock := ManualClock()))) as engine:
        app.use(engine)
        handle = order.spawn()
        with app.workers(2):
            wait_until(lambda: has_begun.is_set() and handle.status() == "sleeping")
            clock.advance(6)
            wait_until(lambda: rows(path, "SELECT 1 FROM waits WHERE step_name = 'dura.family'"))
            may_end.set()
            wait_until(lambda: handle.status() == "failed")
    assert done == ["charge", "refund"]


@pytest.mark.parametrize("then", ["returns in time", "returns late", "is not waited for"])
def test_the_refund_waits_for_a_childs_step_that_has_timed_out(path, done, monkeypatch, then):
    app, may_end = Dura(path, ask_before_undo=False), threading.Event()
    monkeypatch.setattr(abandoned_calls, "ABANDONED_SECONDS", 600.0 if then == "returns in time" else 0.0)

    @app.task
    def child(ctx: Context) -> None:
        ctx.step(Step("charge", timeout=0.05, attempts=1), lambda: may_end.wait(60) and done.append("charge"))

    @app.task(give_up_on=TaskFailed)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        child.spawn().result()

    handle = order.spawn()
    with closing(app.engine), app.workers(2):
        if then == "returns in time":
            wait_until(lambda: rows(path, "SELECT 1 FROM waits WHERE step_name = 'dura.family'"))
        else:
            wait_until(lambda: handle.status() == "failed")
            assert "Step 'charge' of its descendant" in handle.info().failure_reason["message"]
        if then == "is not waited for":
            app.engine.requeue_task(handle.task_id)
            wait_until(lambda: done)
        may_end.set()
        wait_until(lambda: len(done) == 2)
    assert done == (["refund", "charge"] if then == "is not waited for" else ["charge", "refund"])


# --- after the undoing --------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_direct", [True, False])
def test_the_shipment_of_a_refunded_order_can_only_be_rerun(shop, is_direct):
    call = (shop.fragile,) if is_direct else (shop.relay, "fragile")
    shop.app.answer(shop.order(lambda _, ctx: result(ctx, *call, False)), "fail")
    shop.recover_late()
    shop.is_down = False
    [child] = shop.app.find(name="fragile")
    with pytest.raises(ActionRefused, match="dura rerun"):
        shop.app.engine.requeue_task(child.task_id)
    for words in (["requeue", child.task_id, "--yes"], ["why", child.task_id], ["task", child.task_id]):
        assert "`dura rerun`" in shop.command(*words)
    shop.command("requeue", "--filter", "name:fragile", "--yes")
    assert shop.ledger == ["refund"]
    shop.command("rerun", child.task_id, "--yes")
    assert shop.ledger == ["refund", "a"]


def test_a_child_that_asks_cannot_resume_after_the_refund(shop):
    shop.order(lambda _, ctx: result(ctx, shop.fragile, True), undo_cancels_children=False)
    [asked] = shop.app.engine.open_questions()
    shop.recover_late()
    assert "again`" not in shop.command("why", asked.task_id)
    with pytest.raises(ActionRefused, match="dura rerun"):
        shop.app.answer(asked.task_id, "again")
    shop.command("answer", asked.task_id, "fail")
    assert shop.ledger == ["refund", "unpack"]


def test_a_child_of_an_undo_step_can_be_requeued(shop, sandbox):
    async def rest(shop, ctx):
        ctx.on_failure("return", lambda: shop.fragile.spawn(False).task_id)
        raise GiveUp("declined")

    shop.order(rest)
    shop.is_down = False
    shop.app.engine.requeue_task(shop.app.find(name="fragile")[0].task_id)
    sandbox.drain()
    assert shop.ledger == ["refund", "a"]


def test_a_shared_child_can_be_requeued_for_the_order_that_still_wants_it(shop, sandbox):
    @shop.app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", shop.ledger.append, "refund")
        shop.fragile.options(key="truck").spawn(False).result()

    first, second = order.spawn(), order.spawn()
    sandbox.advance("1h")
    shop.app.answer(first, "fail")
    sandbox.drain()
    shop.is_down = False
    shop.app.answer(second, "again")
    sandbox.drain()
    assert (shop.ledger, second.status()) == (["refund", "a"], "completed")


def test_a_parent_that_resumes_instead_of_undoing_gets_its_family_back(shop, sandbox):
    @shop.app.task
    def warehouse(ctx: Context) -> None:
        shop.ship.spawn("b")

    async def rest(shop, ctx):
        await result(ctx, warehouse)
        await ctx.spawn(shop.ship, "a")
        await ctx.step(Step("label", irreversible=True, attempts=999), shop._call_carrier)

    order = shop.order(rest)
    sandbox.advance("61m")
    assert shop.states("ship") == ["cancelled"] * 2
    shop.is_down = False
    shop.app.answer(order, "again")
    shop.recover_late()
    assert sorted(shop.ledger) == ["a", "a", "b"]
