"""`undo_cancels_children`, the warning about work that stays, and the advice for a child whose parent was undone."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, Step
from dura.app.running import awaited_children
from dura.cli import main
from dura.monitor import Monitor
from dura.presentation.problems.verdict import problems, with_verdict
from dura.records import Want
from support.kinds import both_kinds, task_of
from support.waiting import wait_until


class Shop:
    """Orders with a deadline of an hour. The carrier takes a parcel once the event of its name is emitted."""

    def __init__(self, sandbox, caplog, capsys):
        self.app = app = Dura("app.db", undo_cancels_children=True, ask_before_undo=True, attempts=30)
        self.ledger, self.is_down = [], True
        self._sandbox, self._caplog, self._capsys = sandbox, caplog, capsys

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

    def warnings(self):
        return [each for each in self._caplog.messages if "do not undo the work of its child tasks" in each]

    def command(self, name, *words):
        return self.run([name, str(self.app.engine.database.address), *words])

    def run(self, words):
        self._capsys.readouterr()
        main(words)
        self._sandbox.drain()
        return " ".join("".join(self._capsys.readouterr()).split())

    def advice(self, words):
        """The advice of each problem of `dura status` that has these words, at the time of the sandbox."""
        engine = self.app.engine
        with Monitor(engine.database.address, clock=engine.now) as monitor:
            found = problems(monitor.snapshot(with_verdict(Want())), engine.now())
        return [each.advice for each in found if words in f"{each.sentence} {each.advice}"]

    def follow(self, advice):
        self.run([*shlex.split(re.search("`dura (.*?)`", advice)[1]), "--yes"])


@pytest.fixture
def shop(sandbox, caplog, capsys):
    return Shop(sandbox, caplog, capsys)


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
    "id": by_id,
}

# --- which children are cancelled -------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("how", WAITS)
@pytest.mark.sampled(every=5)
def test_a_refunded_order_is_not_shipped(shop, kind, how):
    shop.order(WAITS[how], kind)
    shop.recover_late()
    assert (shop.ledger, shop.warnings(), list(shop.app.engine.check())) == (["refund"], [], [])


def test_children_are_cancelled_in_batches(shop, monkeypatch):
    monkeypatch.setattr(awaited_children, "_BATCH", 2)
    shop.order(lambda shop, ctx: ctx.map("all", shop.ship, ["a"] * 5))
    shop.recover_late()
    assert shop.ledger == ["refund"]


@both_kinds
def test_a_timeout_is_not_retried_while_the_child_could_ship(shop, kind):
    shop.order(lambda shop, ctx: result(ctx, shop.ship, "a", timeout="1h"), kind, deadline=None)
    shop.recover_late()
    assert shop.ledger == ["refund"]


@both_kinds
def test_a_child_that_asks_is_undone_too(shop, kind):
    shop.order(lambda shop, ctx: result(ctx, shop.fragile, True), kind)
    assert len(shop.app.engine.open_questions()) == 1
    shop.recover_late()
    assert sorted(shop.ledger) == ["refund", "unpack"]
    assert not shop.app.engine.open_questions()


@both_kinds
@pytest.mark.parametrize("how", ["result", "own key", "grandchild"])
def test_a_requeue_ships_once(shop, sandbox, kind, how):
    order = shop.order(WAITS[how], kind)
    shop.recover_late()
    shop.app.engine.requeue_task(order.task_id)
    sandbox.drain()
    assert shop.ledger == ["refund", "a"]


def test_a_cancellation_can_still_keep_the_children(shop):
    shop.order(WAITS["result"]).cancel(children=False)
    shop.recover_late()
    assert (shop.ledger, shop.warnings()) == (["refund", "a"], [])


def test_on_exit_alone_cancels_nothing(shop):
    @shop.app.task(deadline="1h")
    def build(ctx: Context) -> None:
        with ctx.on_exit("clean", shop.ledger.append, "clean"):
            shop.ship.spawn("a").result()

    build.spawn()
    shop.recover_late()
    assert (shop.ledger, shop.warnings()) == (["clean", "a"], [])


def test_the_option_must_be_a_boolean(shop):
    with pytest.raises(InvalidValue, match="undo_cancels_children must be True or False"):
        Dura("other.db", undo_cancels_children="false")
    with pytest.raises(InvalidValue, match="undo_cancels_children must be True or False"):
        shop.order(gather, undo_cancels_children=1)


KILLED = """
import os, sys, time
from dura import Context, Dura

app = Dura(sys.argv[1], undo_cancels_children=True)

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
    app, children = Dura(path), []
    ship = app.task(name="ship", queue="carrier")(lambda: done.append("ship"))

    @app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        children.append(ship.spawn())
        children[-1].result(timeout=0.01)

    with closing(app.engine), app.workers():
        wait_until(lambda: order.handle(died.stdout.strip()).status() == "failed")
        assert (done, app.info(children[0].task_id).state) == (["refund"], "cancelled")


# --- work that stays --------------------------------------------------------------------------------------------------


def assert_said(shop, words):
    [warning] = shop.warnings()
    assert words in warning
    assert shop.advice("was undone, but a child's work was not")


@both_kinds
def test_without_the_option_one_warning_names_it_although_an_undo_step_is_retried(shop, kind):
    async def rest(shop, ctx):
        divisors = [] if "release" in shop.ledger else [0]
        ctx.on_failure("release", lambda: shop.ledger.append("release") or [1 / each for each in divisors])
        await result(ctx, shop.ship, "a")

    shop.order(rest, kind, undo_cancels_children=False)
    shop.recover_late()
    assert shop.ledger == ["release", "release", "refund", "a"]
    assert_said(shop, "undo_cancels_children=True")


@pytest.mark.parametrize("is_first", [True, False])
def test_a_child_with_a_shared_key_goes_on(shop, is_first):
    shared = shop.ship.options(key="ship:42")
    if not is_first:
        shared.spawn("a")
    shop.order(lambda _, ctx: result(ctx, shared, "a"))
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]
    assert_said(shop, "may share it through its key")


@pytest.mark.parametrize("cancels", [True, False])
def test_a_child_that_was_not_awaited_goes_on_and_is_reported_only_with_the_option(shop, cancels):
    async def rest(shop, ctx):
        await ctx.spawn(shop.ship, "a")
        raise GiveUp("declined")

    shop.order(rest, undo_cancels_children=cancels)
    shop.recover_late()
    assert shop.ledger == ["refund", "a"]
    assert ["did not wait for it" in each for each in shop.warnings()] == [True] * cancels


@both_kinds
@pytest.mark.parametrize("how", ["gather", "map"])
def test_a_child_that_completed_before_its_sibling_is_reported(shop, kind, how):
    shop.app.emit("a")
    shop.order(WAITS[how], kind)
    shop.recover_late()
    assert shop.ledger == ["a", "refund"]
    assert_said(shop, "has already completed")


@both_kinds
@pytest.mark.parametrize("cancels", [True, False])
@pytest.mark.parametrize("how", ["result", "gather", "map"])
@pytest.mark.sampled(every=5)
def test_a_child_that_completed_while_its_parent_had_no_worker_is_reported(shop, sandbox, kind, how, cancels):
    shop.order(WAITS[how], kind, queue="orders", undo_cancels_children=cancels)
    shop.app.engine.pause_queue("orders")
    shop.app.emit("a")
    shop.app.emit("b")
    sandbox.advance(hours=2)
    shop.app.engine.resume_queue("orders")
    sandbox.drain()
    assert shop.ledger[-1] == "refund"
    assert_said(shop, "has already completed")


@both_kinds
@pytest.mark.parametrize("how", ["result", "gather", "map"])
@pytest.mark.parametrize("then", ["child", "event", "give up"])
@pytest.mark.sampled(every=5)
def test_a_child_whose_result_was_received_is_like_a_finished_step(shop, kind, how, then):
    async def rest(shop, ctx):
        await WAITS[how](shop, ctx)
        if then == "give up":
            raise GiveUp("declined")
        await (result(ctx, shop.ship, "never") if then == "child" else ctx.wait_for_event("never"))

    shop.app.emit("a")
    shop.app.emit("b")
    shop.order(rest, kind)
    shop.recover_late()
    assert (shop.ledger[-1], shop.warnings()) == ("refund", [])


@pytest.mark.parametrize("recalls", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_finished_step_of_a_cancelled_child_is_reported_unless_the_child_undoes(
    shop, recalls, is_cancelled
):
    @shop.app.task
    def deliver(ctx: Context) -> None:
        ctx.step("ship", shop.ledger.append, "ship")
        if recalls:
            ctx.on_failure("recall", shop.ledger.remove, "ship")
        ctx.wait_for_event("receipt")

    order = shop.order(lambda _, ctx: result(ctx, deliver))
    if is_cancelled:
        order.cancel()
    shop.recover_late()
    assert len(shop.warnings()) == shop.ledger.count("ship") == (not recalls)


def test_a_child_in_the_middle_of_its_step_is_reported_and_undoes_that_step(path, done, caplog):
    app, begun, refunded = Dura(path, undo_cancels_children=True), threading.Event(), threading.Event()

    @app.task
    def deliver(ctx: Context) -> None:
        ctx.step("ship", lambda: begun.set() or (refunded.wait(60) and done.append("ship")))
        ctx.on_failure("recall", done.append, "recall")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refunded.set)
        child = deliver.spawn()
        ctx.wait_for_event("begun")
        child.result(timeout=0.01)

    order.spawn()
    with closing(app.engine), app.workers(2):
        wait_until(begun.is_set)
        app.emit("begun")
        wait_until(lambda: done == ["ship", "recall"])
    assert "was cancelled after it had started" in caplog.text


# --- advice -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_direct", [True, False])
def test_an_operator_who_follows_the_advice_ships_only_what_was_not_refunded(shop, is_direct):
    call = (shop.fragile,) if is_direct else (shop.relay, "fragile")
    shop.order(lambda _, ctx: result(ctx, *call, True), undo_cancels_children=False)
    [asked] = shop.app.engine.open_questions()
    assert "again`" in shop.advice("asks whether to resume or undo")[0]
    wanted = shop.fragile.spawn(True)
    shop.recover_late()
    shop.is_down = False

    why = shop.command("why", asked.task_id)
    assert "its parent was undone" in why
    assert "again`" not in why
    [advice] = shop.advice("asks whether to resume or undo")
    assert advice.startswith("for 1 of them, the parent was undone")
    shop.follow(advice)
    shop.follow(*shop.advice("asks whether to resume or undo"))
    assert (shop.ledger, wanted.status()) == (["refund", "unpack", "a"], "completed")


def test_no_requeue_is_advised_for_the_failed_child_of_a_refunded_order(shop):
    shop.app.answer(shop.order(lambda shop, ctx: result(ctx, shop.fragile, False)), "fail")
    shop.recover_late()
    [advice] = shop.advice("parent was undone")
    [of_parent] = set(shop.advice("ConnectionError")) - {advice}
    assert of_parent.startswith("acknowledge the failure")
    child = re.search(r"id:([\w-]+)", advice)[1]
    for words in (["why", child], ["task", child]):
        assert "its parent was undone" in shop.command(*words)
    shop.follow(advice)
    assert not shop.advice("parent was undone")


def test_a_child_of_an_undo_step_is_still_to_be_resumed(shop):
    async def rest(shop, ctx):
        ctx.on_failure("return", lambda: shop.fragile.spawn(True).task_id)
        raise GiveUp("declined")

    shop.order(rest)
    assert "again`" in shop.advice("asks whether to resume or undo")[0]


@pytest.mark.parametrize("follows_advice", [True, False])
def test_a_compensating_task_survives_if_an_undo_step_spawns_it(app, sandbox, done, follows_advice):
    @app.task
    def release(ctx: Context) -> None:
        ctx.sleep("queue", "1h")
        ctx.step("release", done.append, "release")

    @app.task(attempts=1, undo_cancels_children=True)
    def reserve(ctx: Context) -> None:
        if follows_advice:
            ctx.on_failure("release", lambda: release.spawn().task_id)
        else:
            release.spawn().result(timeout=60)
        raise GiveUp("sold out")

    @app.task(undo_cancels_children=True)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        reserve.spawn().result()

    order.spawn()
    sandbox.advance(hours=2)
    assert done == (["refund", "release"] if follows_advice else ["refund"])
    assert [each.state for each in app.find(name="release")] == [
        "completed" if follows_advice else "cancelled"
    ]
