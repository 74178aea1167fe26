"""Broken JSON in a task's rows fails only the tasks that need it, and no task at all if they can do without the column."""

import json
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from contextvars import copy_context
from inspect import isawaitable

import pytest

from dura import (
    AsyncContext,
    Context,
    DamagedValue,
    Dura,
    GiveUp,
    Handle,
    Outcomes,
    Step,
    StepFailed,
    TaskFailed,
    process_task,
)
from dura.db.tables import catalog
from dura.store.claim_state.held_claim import claim_of
from dura.testing import check_deploy
from dura.testing.sandbox import _run_async
from dura.workers.run_handler import settle
from support.stores.stores import rows

BROKEN = '{"cut": '
OF_TASKS = {name: table for name, table in catalog.ALL.items() if table.belongs_to_task or name == "tasks"}
OPTIONAL = [f"{name}.{column}" for name, table in OF_TASKS.items() for column in table.optional_json]
# Constraints keep these two empty while the task lives.
NEEDED = sorted(
    {f"{name}.{column}" for name, table in OF_TASKS.items() for column in table.json}
    - {"tasks.completed_payload", "runs.result"}
)
FATAL = [
    "checkpoints.state",
    "checkpoints.classes",
    "tasks.defaults",
    "tasks.ending",
    "tasks.params",
]


class Shop:
    """Orders that have a row in each table of tasks. `scene` says whether they wait, ask or undo their steps."""

    def __init__(self, engine, path, clock, scene, *, is_async=False):
        self.engine, self.path, self.clock, self.scene = engine, path, clock, scene
        self.app, self.effects, self.orders, self.kept = Dura(path), defaultdict(list), {}, {}
        self.app.use(engine)

        def effect(name, what):
            self.effects[name].append(what)
            if self.effects[name] == ["pay"]:
                raise ConnectionError

        def order(ctx: Context, name: str) -> None:
            try:
                ctx.step("pay", effect, name, "pay")
            except ValueError:
                ctx.step("invoice", effect, name, "invoice")
            ctx.on_failure("refund", effect, name, "refund")
            ctx.publish("paid")
            ctx.receive("address")
            ctx.wait_for_event(name, bool) if scene == "waits" else ctx.ask("approve", "Ship it?")
            ctx.step("ship", effect, name, "ship")

        async def async_order(ctx: AsyncContext, name: str) -> None:
            await ctx.step("pay", effect, name, "pay")
            ctx.on_failure("refund", effect, name, "refund")
            await ctx.receive("address")
            await ctx.ask("approve", "Ship it?")
            await ctx.step("ship", effect, name, "ship")

        self.task = self.app.task(async_order if is_async else order)

    def begin(self, *names):
        for name in names:
            self.orders[name] = order = self.task.spawn(name)
            order.send("Main Street")
        self.work()
        self.clock.advance(600)
        self.work()
        rows(
            self.path,
            "INSERT INTO dura_discrepancies (task_id, kind, step_name, restarts, noted_at) "
            "SELECT task_id, 'unread_message', '', 0, enqueue_at FROM tasks",
        )

    def work(self):
        for _ in range(50):
            if (task := self.engine.claim_task(worker_id="w")) is None:
                return
            if self.app.handlers()[task.name].definition.is_async:
                claim = claim_of(self.engine.database, task)
                settle(
                    claim, copy_context().run(_run_async, self.engine, claim, self.app.handlers()[task.name])
                )
            else:
                process_task(self.engine, handlers=self.app.handlers(), task=task)
        pytest.fail("the worker never comes to an end")

    def wake(self, name):
        if self.scene == "waits":
            self.app.emit(name, True)
        elif self.scene == "asks":
            self.app.answer(self.orders[name], True)
        else:
            self.orders[name].cancel()

    def damage(self, name, path, only="true"):
        table, column = path.split(".")
        only = "state = 'failed'" if column == "failure_reason" else only
        where = f"task_id = '{self.orders[name].task_id}' AND {only}"
        self.kept[path, where] = rows(self.path, f"SELECT {column}, rowid FROM {table} WHERE {where}")
        assert rows(self.path, f"UPDATE {table} SET {column} = ? WHERE {where} RETURNING 1", BROKEN), path

    def repair(self):
        while self.kept:
            (path, _), values = self.kept.popitem()
            table, column = path.split(".")
            for each in values:
                rows(
                    self.path,
                    f"UPDATE {table} SET {column} = ? WHERE rowid = ? AND {column} = ?",
                    *each,
                    BROKEN,
                )

    def assert_served(self, name):
        state, last = ("cancelled", "refund") if self.scene == "undoes" else ("completed", "ship")
        assert (self.orders[name].status(), self.effects[name]) == (state, ["pay", "pay", last]), name

    def assert_failed_until_repaired(self, name, column):
        order = self.orders[name]
        assert (order.status(), self.effects[name]) == ("failed", ["pay", "pay"]), name
        latest = "SELECT failure_reason FROM runs WHERE task_id = ? ORDER BY attempt DESC"
        reason = json.loads(rows(self.path, latest, order.task_id)[0][0])
        assert (reason["type"], column in reason["message"]) == ("DamagedValue", True), reason
        self.repair()
        self.engine.requeue_task(order.task_id)
        self.work()
        if self.engine.open_questions(order.task_id):  # The failure has ended the wait that had the answer.
            self.wake(name)
            self.work()
        self.assert_served(name)


@pytest.fixture(params=["waits", "asks", "undoes"])
def shop(engine, path, clock, request):
    return Shop(engine, path, clock, request.param)


def test_a_broken_column_fails_at_most_its_task_which_a_requeue_resumes_after_the_repair(shop):
    shop.begin(*NEEDED, "sound")
    for column in NEEDED:
        shop.wake(column)
        shop.damage(column, column)
        shop.work()
        if column in FATAL or (column, shop.scene) == ("waits.question", "asks"):
            shop.assert_failed_until_repaired(column, column)
        else:
            shop.assert_served(column)
            shop.repair()
    shop.wake("sound")
    shop.work()
    shop.assert_served("sound")


def test_optional_columns_stop_nothing_even_while_another_task_is_failed_for_damage(shop):
    shop.begin("harmless", "fatal")
    for column in OPTIONAL:
        shop.damage("harmless", column)
    shop.wake("harmless")
    running = shop.engine.claim_task(worker_id="w")
    shop.wake("fatal")
    shop.damage("fatal", "tasks.ending")
    shop.work()
    process_task(shop.engine, handlers=shop.app.handlers(), task=running)
    shop.assert_served("harmless")
    shop.assert_failed_until_repaired("fatal", "tasks.ending")


def test_the_check_names_each_broken_column(engine, path, clock):
    shop = Shop(engine, path, clock, "asks")
    shop.begin("order")
    columns = NEEDED + OPTIONAL
    for some in (columns[first::4] for first in range(4)):  # A finding lists only so many values.
        for column in some:
            shop.damage("order", column)
        found = repr(engine.check())
        assert [column for column in some if f"{column} is not JSON" not in found] == []
        shop.repair()


@pytest.mark.parametrize("scene", ["asks", "undoes"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_broken_outcome_after_an_undo_step_undoes_nothing(engine, path, clock, scene, is_async):
    shop = Shop(engine, path, clock, scene, is_async=is_async)
    shop.begin("order")
    shop.wake("order")
    shop.damage("order", "checkpoints.state", "checkpoint_name = 'address'")
    shop.work()
    shop.assert_failed_until_repaired("order", "checkpoints.state of step 'address'")


def test_a_broken_question_hides_no_other(engine, path, clock, caplog):
    shop = Shop(engine, path, clock, "asks")
    shop.begin("broken", "sound")
    shop.damage("broken", "waits.question")
    assert [each.task_id for each in engine.open_questions()] == [shop.orders["sound"].task_id]
    assert f"the question of task {shop.orders['broken'].task_id} is damaged" in caplog.text
    with pytest.raises(DamagedValue):
        shop.wake("broken")
    shop.repair()


def test_an_ending_that_breaks_during_its_run_stops_no_worker(engine, path, clock):
    shop = Shop(engine, path, clock, "undoes")
    shop.begin("order")
    shop.wake("order")
    running = engine.claim_task(worker_id="w")
    shop.damage("order", "tasks.ending")
    process_task(engine, handlers={running.name: lambda *_: 1 / 0}, task=running)
    clock.advance(600)
    shop.work()
    shop.assert_failed_until_repaired("order", "tasks.ending")


def test_optional_columns_do_not_keep_a_run_from_being_taken_from_a_dead_worker(engine, path, clock):
    shop = Shop(engine, path, clock, "undoes")
    shop.begin("order")
    shop.wake("order")
    assert engine.claim_task(worker_id="dead", timeout_secs=60)
    for column in OPTIONAL:
        shop.damage("order", column)
    clock.advance(600)
    shop.work()
    shop.assert_served("order")
    shop.repair()


class Guarded:
    """A task that makes one call inside `try`, and takes another path if that raises. It then sleeps, and is replayed."""

    def __init__(self, shop, call, *, is_async):
        self.shop, self.effects, app = shop, [], shop.app

        @app.task(attempts=1)
        def share(parts: int) -> int:
            return 6 // parts

        def guarded(ctx: Context) -> None:
            ctx.on_failure("refund", self.effects.append, "refund")
            try:
                with suppress(StepFailed, TaskFailed):
                    found = call(ctx, app, share)
                    use(found.result() if isinstance(found, Handle) else found)
            except Exception:  # noqa: BLE001 - as applications do
                ctx.step("fallback", self.effects.append, "fallback")
            ctx.sleep("pause", 60)
            ctx.step("ship", self.effects.append, "ship")

        async def async_guarded(ctx: AsyncContext) -> None:
            ctx.on_failure("refund", self.effects.append, "refund")
            try:
                with suppress(StepFailed, TaskFailed):
                    found = call(ctx, app, share)
                    found = await found if isawaitable(found) and not isinstance(found, Handle) else found
                    use(await found.aresult() if isinstance(found, Handle) else found)
            except Exception:  # noqa: BLE001 - as applications do
                await ctx.step("fallback", self.effects.append, "fallback")
            await ctx.sleep("pause", 60)
            await ctx.step("ship", self.effects.append, "ship")

        def use(found):
            return [*found.results, *found.failures] if isinstance(found, Outcomes) else found

        self.task = app.task(async_guarded if is_async else guarded)
        app.emit("paid", True)

    def begin(self):
        self.effects.clear()
        self.shop.orders["order"] = order = self.task.spawn()
        order.send("Main Street")
        self.shop.work()
        if self.shop.engine.open_questions(order.task_id):
            self.shop.app.answer(order, True)
            self.shop.work()
        assert (order.status(), self.effects) == ("sleeping", [])
        return order

    def assert_failed_until_repaired(self, order, place, *, cancels):
        with pytest.raises(AssertionError, match=r"UNDECIDED.*JSONDecodeError"):
            check_deploy(self.shop.app, store=self.shop.path)
        order.cancel() if cancels else self.shop.clock.advance(60)
        self.shop.work()
        assert (order.status(), self.effects) == ("failed", []), place
        with pytest.raises(TaskFailed, match=f"DamagedValue.*{re.escape(place)}"):
            order.result()
        self.shop.repair()
        self.shop.engine.requeue_task(order.task_id)
        self.shop.work()
        assert (order.status(), self.effects) == (
            ("cancelled", ["refund"]) if cancels else ("completed", ["ship"])
        )


def decline():
    raise GiveUp("declined")


CALLS = {
    "step": lambda ctx, app, share: ctx.step("pay", int),
    "failed step": lambda ctx, app, share: ctx.step("pay", decline),
    "event": lambda ctx, app, share: ctx.wait_for_event("paid"),
    "message": lambda ctx, app, share: ctx.receive("address"),
    "answer": lambda ctx, app, share: ctx.ask("approve", "Ship it?"),
    "patch": lambda ctx, app, share: ctx.patched("new"),
    "write": lambda ctx, app, share: app.emit("packed"),
    "child": lambda ctx, app, share: ctx.spawn(share, 2),
    "failed child": lambda ctx, app, share: ctx.spawn(share, 0),
    "group": lambda ctx, app, share: ctx.try_map("all", share, [2, 0]),
}


@pytest.mark.combining(2)
@pytest.mark.parametrize("cancels", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("call", CALLS)
def test_a_function_cannot_catch_the_damage_of_an_outcome(engine, path, clock, call, is_async, cancels):
    shop = Shop(engine, path, clock, "waits")
    guarded = Guarded(shop, CALLS[call], is_async=is_async)
    of_call = (
        "SELECT checkpoint_name FROM checkpoints WHERE task_id = ? AND checkpoint_name != 'pause' ORDER BY 1"
    )
    for number in range(2 if call in ("child", "failed child", "group") else 1):
        order = guarded.begin()
        (step,) = rows(path, of_call, order.task_id)[number]
        shop.damage("order", "checkpoints.state", "checkpoint_name = '{}'".format(step.replace("'", "''")))
        guarded.assert_failed_until_repaired(order, f"checkpoints.state of step {step!r}", cancels=cancels)


@pytest.mark.parametrize("cancels", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("state", "column"), [("completed", "tasks.completed_payload"), ("failed", "runs.failure_reason")]
)
def test_a_function_cannot_catch_the_damage_of_a_task_in_its_group(
    engine, path, clock, state, column, is_async, cancels
):
    shop = Shop(engine, path, clock, "waits")
    guarded = Guarded(shop, CALLS["group"], is_async=is_async)
    order = guarded.begin()
    [(child,)] = rows(path, "SELECT task_id FROM tasks WHERE state = ?", state)
    shop.orders["child"] = engine.get_task(child)
    shop.damage("child", column)
    guarded.assert_failed_until_repaired(order, f"{column} of task {child}", cancels=cancels)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("call", "column", "place"),
    [
        ("child", "tasks.params", "params of the child task that step 'share'"),
        ("group", "tasks.params", "params that step 'all'"),
    ],
)
def test_a_function_cannot_catch_the_damage_of_what_it_has_spawned(
    engine, path, clock, call, column, place, is_async
):
    shop = Shop(engine, path, clock, "waits")
    guarded = Guarded(shop, CALLS[call], is_async=is_async)
    order = guarded.begin()
    [(child,)] = rows(path, "SELECT task_id FROM tasks WHERE state = 'completed'")
    shop.orders["child"] = engine.get_task(child)
    shop.damage("child" if column == "tasks.params" else "order", column)
    guarded.assert_failed_until_repaired(order, place, cancels=False)


@pytest.mark.parametrize("reader", ["step", "step with a timeout", "return", "undo step"])
def test_a_broken_result_of_a_group_fails_the_parent_wherever_it_is_read(engine, path, clock, reader):
    shop, totals = Shop(engine, path, clock, "waits"), []

    @shop.app.task
    def double(number: int) -> int:
        return 2 * number

    @shop.app.task
    def parent(ctx: Context) -> Sequence[int]:
        doubled = ctx.map("all", double, [4])
        ctx.on_failure("undo", lambda: totals.append(-sum(doubled)))
        ctx.sleep("pause", 60)
        if reader == "undo step":
            decline()
        if reader != "return":
            ctx.step(
                "add" if reader == "step" else Step("add", timeout=600), lambda: totals.append(sum(doubled))
            )
        return doubled

    handle = parent.spawn()
    shop.work()
    [(child,)] = rows(path, "SELECT task_id FROM tasks WHERE state = 'completed'")
    shop.orders["child"] = engine.get_task(child)
    shop.damage("child", "tasks.completed_payload")
    clock.advance(60)
    shop.work()
    with pytest.raises(TaskFailed, match=f"DamagedValue.*{child}"):
        handle.result(timeout=0)
    shop.repair()
    engine.requeue_task(handle.task_id)
    shop.work()
    expected = {"undo step": ("failed", [-8]), "return": ("completed", [])}.get(reader, ("completed", [8]))
    assert (handle.status(), totals) == expected


def test_a_task_does_not_need_what_a_finished_step_has_spawned(engine, path, clock):
    shop = Shop(engine, path, clock, "waits")

    def fan_out(ctx, app, share):
        return ctx.step("fan out", lambda: share.spawn(2).task_id)

    guarded = Guarded(shop, fan_out, is_async=False)
    order = guarded.begin()
    [(child,)] = rows(path, "SELECT task_id FROM tasks WHERE state = 'completed'")
    shop.orders["child"] = engine.get_task(child)
    shop.damage("child", "tasks.params")
    clock.advance(60)
    shop.work()
    shop.repair()
    assert (order.status(), guarded.effects) == ("completed", ["ship"])
