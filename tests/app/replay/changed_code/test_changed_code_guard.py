"""Changed code does not call a new step ahead of a finished one, unless it says what that step is."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from enum import StrEnum
from textwrap import dedent, indent
from threading import Event
from uuid import uuid4

import pytest

from db.sqlite.schema.earlier_formats import take_back
from dura import (
    AsyncContext,
    Context,
    Dura,
    DurableEngine,
    GiveUp,
    InvalidValue,
    Step,
    StepFailed,
    process_task,
)
from dura.app.execution.aio import replay_gaps
from dura.app.execution.steps import changed_code_guard
from dura.testing import UnsafeDeploy, check_deploy
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = pytest.mark.server


class Shop:
    """Deploys the source of a task's body. `do` is a step's effect, which fails while its name is in `down`."""

    def __init__(self, app, sandbox, kind):
        self.app, self.sandbox, self.is_async = app, sandbox, kind == "async"
        self.done, self.down, self.refused = [], set(), set()

    def do(self, what):
        if what in self.down:
            raise ConnectionError(what)
        if what in self.refused:
            raise GiveUp(what)
        self.done.append(what)

    def deploy(self, body, top="", *, child="parcel", **values):
        body = dedent(body).strip().replace("; ", "\n")
        header = "async def order(ctx: AsyncContext)" if self.is_async else "def order(ctx: Context)"
        if not self.is_async:
            body = (
                re.sub(r"await |async (?=with)", "", body).replace("aspawn", "spawn").replace("asend", "send")
            )
        self.app.tasks.clear()
        names = globals() | {"do": self.do, "down": self.down, "__name__": "shop"} | values
        exec(f"{dedent(top)}\ndef parcel(what: str):\n    do(what)\n{header}:\n{indent(body, '    ')}", names)
        names["parcel"] = self.app.task(name=child)(names["parcel"])
        self.task = self.app.task(names["order"])

    def start(self, body, top="", **values):
        self.deploy(body, top, **values)
        self.handle = self.task.spawn()
        self.sandbox.drain()

    def is_held(self):
        """Let time pass, and return whether the task waits for corrected code. The dry run must have said so."""
        try:
            findings = check_deploy(self.app).findings
        except UnsafeDeploy as unsafe:
            findings = unsafe.report.findings
        for _ in range(3):  # `advance` would stop at each of a held task's many returns to the queue.
            self.sandbox.drain()
            self.sandbox.now += timedelta(minutes=1)
        self.sandbox.drain()
        sql = "SELECT unfit FROM runs WHERE task_id = ? AND sleep_cause = 'deferred'"
        self.reasons = [why for (why,) in rows(self.app.engine.db_path, sql, self.handle.task_id)]
        assert any("would wait for corrected code" in each.message for each in findings) == bool(self.reasons)
        return bool(self.reasons)

    def ends(self, state="completed"):
        assert not self.is_held()
        assert self.handle.status() == state
        return self.done


@pytest.fixture(params=["ordinary", "async"])
def shop(app, sandbox, request):
    return Shop(app, sandbox, request.param)


def step(name, effect=None, **options):
    given = f"Step({name!r}, **{options})" if options else repr(name)
    return f"await ctx.step({given}, do, {effect or name!r})"


def lines(*calls):
    return "\n".join(calls)


LOG, CHARGE, SHIP, PAY = step("log"), step("charge"), step("ship"), step("pay", "charge")
SLEEP = 'await ctx.sleep("packing", "1m")'
OLD = lines(LOG, CHARGE, SLEEP, SHIP)


@pytest.mark.parametrize(
    ("correction", "effects"),
    [
        (step("pay", "charge", was="charge"), ["log", "charge", "ship"]),
        (step("pay", "charge", new=True), ["log", "charge", "charge", "ship"]),
        (f'if ctx.patched("pay"):\n    {PAY}\nelse:\n    {CHARGE}', ["log", "charge", "ship"]),
        (CHARGE, ["log", "charge", "ship"]),
    ],
)
def test_a_renamed_step_waits_until_the_code_says_what_it_is(shop, correction, effects):
    shop.start(OLD)
    shop.deploy(lines(LOG, PAY, SLEEP, SHIP))
    assert (shop.is_held(), shop.done) == (True, ["log", "charge"])
    assert all(each in shop.reasons[0] for each in ("'pay'", "'charge'", "was=", "new=True", "ctx.patched"))
    shop.deploy(lines(LOG, correction, SLEEP, SHIP))
    assert shop.ends() == effects


@pytest.mark.parametrize(
    ("body", "added"),
    [
        (lines(CHARGE, LOG, SLEEP, SHIP), ["ship"]),
        (lines(LOG, SLEEP, SHIP, CHARGE), ["ship"]),
        (lines(LOG, CHARGE, SHIP, SLEEP), ["ship"]),
        (lines(CHARGE, SLEEP, SHIP), ["ship"]),
        (lines(LOG, SLEEP, SHIP, step("thank")), ["ship", "thank"]),
        (lines(LOG, step("charge", "rewritten"), SLEEP, SHIP, step("thank")), ["ship", "thank"]),
        (lines(step("weigh", new=True), CHARGE, SLEEP, SHIP), ["weigh", "ship"]),
        (lines('await ctx.sleep("think", 1)', CHARGE, SLEEP, SHIP), ["ship"]),
        (lines('await ctx.poll("ready", int, 1, every=1)', OLD), ["ship"]),
        (lines('await parcel.aspawn("receipt")', OLD), ["ship", "receipt"]),
    ],
)
def test_steps_may_be_moved_removed_rewritten_and_appended(shop, body, added):
    shop.start(OLD)
    shop.deploy(body)
    assert shop.ends() == ["log", "charge", *added]


@pytest.mark.parametrize(
    "body",
    [
        lines(LOG, step("weigh"), CHARGE, SLEEP, SHIP),
        lines(CHARGE, step("note", "log"), SLEEP, SHIP),
        lines('ctx = ctx.scope("order")', OLD),
        lines('await ctx.map("labels", parcel, ["label"])', OLD),
        lines(LOG, 'await ctx.transaction("pay", lambda tx: do("charge"))', SLEEP),
    ],
)
def test_a_new_step_ahead_of_a_finished_one_has_no_effect(shop, body):
    shop.start(OLD)
    shop.deploy(body)
    assert (shop.is_held(), shop.done) == (True, ["log", "charge"])


@pytest.mark.parametrize(
    "inserted", [step("weigh", new=True), 'await ctx.sleep("think", 1)', 'await parcel.aspawn("weigh")']
)
def test_a_call_that_is_inserted_before_a_renamed_step_does_not_hide_it_from_later_runs(shop, inserted):
    shop.down.add("bug")
    shop.start(lines(CHARGE, 'do("bug")'))
    shop.deploy(lines(inserted, PAY, SHIP))
    assert shop.is_held()
    assert shop.is_held()
    shop.deploy(lines(inserted, step("pay", "charge", was="charge"), SHIP))
    assert [each for each in shop.ends() if each != "weigh"] == ["charge", "ship"]


def test_a_step_after_the_removed_last_step_looks_renamed(shop):
    shop.down.add("bug")
    shop.start(lines(LOG, 'do("bug")', SHIP))
    shop.deploy(SHIP)
    assert shop.is_held()
    shop.deploy(step("ship", new=True))
    assert shop.ends() == ["log", "ship"]


@pytest.mark.xfail(
    strict=True, reason="the history does not tell a step that was moved up from an inserted one"
)
def test_a_step_that_the_task_has_not_begun_may_be_moved_above_a_finished_one(shop):
    shop.start(OLD)
    shop.deploy(lines(LOG, SHIP, CHARGE, SLEEP))
    assert shop.ends() == ["log", "charge", "ship"]


def test_a_step_that_is_being_retried_is_not_new(shop):
    shop.down.add("ship")
    shop.start(lines(LOG, CHARGE, SHIP))
    shop.down.clear()
    shop.deploy(lines(SHIP, step("thank"), CHARGE))
    assert shop.ends() == ["log", "charge", "ship", "thank"]


def test_a_rollback_does_not_run_the_other_branch_of_a_patch(shop):
    patched = lines(f'if ctx.patched("bank"):\n    {step("new bank")}\nelse:\n    {CHARGE}', SLEEP, SHIP)
    shop.start(patched)
    shop.deploy(lines(CHARGE, SLEEP, SHIP))
    assert shop.is_held()
    shop.deploy(patched)
    assert shop.ends() == ["new bank", "ship"]


def test_a_rollback_passes_by_a_step_that_a_patch_has_added(shop):
    shop.start(lines(CHARGE, f'if ctx.patched("fee"):\n    {step("fee")}', SLEEP, SHIP))
    shop.deploy(lines(CHARGE, SLEEP, SHIP))
    assert shop.ends() == ["charge", "fee", "ship"]


def test_the_copy_of_a_rerun_does_not_repeat_a_kept_step(shop):
    shop.start(lines(CHARGE, SHIP))
    shop.deploy(lines(PAY, SHIP))
    shop.handle = shop.task.handle(shop.app.engine.rerun_task(shop.handle.task_id, from_step="ship").task_id)
    assert shop.is_held()
    shop.deploy(lines(step("pay", "charge", was="charge"), SHIP))
    assert shop.ends() == ["charge", "ship", "ship"]


def test_allowing_a_step_does_not_hide_that_its_tasks_would_wait(shop):
    shop.start(OLD)
    shop.deploy(lines(step("weigh"), OLD))
    for name in ("weigh", "order", "*"):
        with pytest.raises(UnsafeDeploy, match="new=True") as caught:
            check_deploy(shop.app, allow=[name])
        assert "allow=" not in str(caught.value)
    shop.deploy(lines(step("weigh", new=True), OLD))
    assert [(each.judgement, each.step) for each in check_deploy(shop.app).findings] == [("safe", "weigh")]


# --- maps, spawns and sends -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("options", "count"), [('was="labels"', 1), ("new=True", 2)])
def test_a_renamed_map_waits_until_the_code_says_what_it_is(shop, options, count):
    shop.start(lines('await ctx.map("labels", parcel, ["label"])', SLEEP))
    shop.deploy(lines('await ctx.map("tags", parcel, ["label"])', SLEEP))
    assert shop.is_held()
    shop.deploy(lines(f'await ctx.map(Step("tags", {options}), parcel, ["label"])', SLEEP))
    assert shop.ends() == ["label"] * count


def test_a_map_refuses_the_other_options_of_a_step(shop):
    shop.start(
        'with pytest.raises(InvalidValue, match="only the options `was` and `new`"):\n'
        '    await ctx.map(Step("labels", attempts=2), parcel, ["label"])'
    )
    assert shop.ends() == []


@pytest.mark.parametrize(
    ("call", "child"),
    [
        ('await ctx.scope("b").spawn(parcel, "box")', "parcel"),
        ('await ctx.scope("a").spawn(parcel, "box")', "packet"),
    ],
)
def test_a_child_is_not_spawned_again_in_another_scope_or_under_another_name(shop, call, child):
    old = lines('await ctx.scope("a").spawn(parcel, "box")', SLEEP)
    shop.start(old)
    shop.deploy(lines(call, SLEEP), child=child)
    assert shop.is_held()
    shop.deploy(old)
    assert shop.ends() == ["box"]


def test_a_child_with_a_key_may_move_to_another_scope(shop):
    shop.start(lines('await ctx.scope("a").spawn(parcel.options(key="k"), "box")', SLEEP))
    shop.deploy(lines('await ctx.scope("b").spawn(parcel.options(key="k"), "box")', SLEEP))
    assert shop.ends() == ["box"]


def test_a_send_may_be_inserted(shop):
    send = "await shop.task.handle(ctx.task_id).asend({!r})".format
    shop.start(lines(send("first"), OLD), shop=shop)
    shop.deploy(lines(send("first"), LOG, send("second"), CHARGE, SLEEP, SHIP), shop=shop)
    assert shop.ends() == ["log", "charge", "ship"]


# --- handlers and undo steps ------------------------------------------------------------------------------------------


def alerting(*body):
    return f"try:\n{indent(lines(*body), '    ')}\nexcept ConnectionError:\n    {step('alert')}\n    raise"


def test_the_alert_of_an_earlier_attempt_is_passed_by(shop):
    shop.down.add("bug")
    shop.start(lines(LOG, CHARGE, alerting('do("bug")'), SHIP))
    shop.deploy(lines(CHARGE, SHIP, f"try:\n    1 / 0\nexcept ZeroDivisionError:\n    {step('sorry')}"))
    assert shop.ends() == ["log", "charge", "alert", "ship", "sorry"]


def test_an_alert_may_come_before_the_replay_has_caught_up(shop):
    shop.start(alerting("assert 'db' not in down", OLD))
    shop.deploy(alerting("if ctx.attempt == 1: raise ConnectionError", OLD))
    shop.sandbox.advance("2m")
    assert (shop.handle.status(), shop.done) == ("completed", ["log", "charge", "alert", "ship"])


@pytest.mark.parametrize("handler", [step("by post", "invoice"), lines(step("invoice"), step("fee"))])
def test_a_new_step_in_the_handler_of_a_stored_failure_waits(shop, handler):
    def fallback(handler):
        return lines(f"try:\n    {CHARGE}\nexcept StepFailed:\n{indent(handler, '    ')}", LOG, SLEEP)

    shop.refused.add("charge")
    shop.start(fallback(step("invoice")))
    shop.deploy(fallback(handler))
    assert (shop.is_held(), shop.done) == (True, ["invoice", "log"])


def undo(name, effect=None):
    return f"await ctx.on_failure({name!r}, do, {effect or name!r})"


def test_a_renamed_undo_step_does_not_run_again(shop):
    shop.down.add("release")
    shop.refused.add("ship")
    old = lines(undo("release"), undo("refund"), SHIP)
    shop.start(old)
    shop.down.clear()
    shop.deploy(lines(undo("release"), undo("pay back", "refund"), SHIP))
    assert (shop.is_held(), shop.done) == (True, ["refund", "release"])


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_renamed_exit_step_does_not_run_again(shop, is_cancelled):
    block = f'{undo("refund")}\nasync with ctx.on_exit({{!r}}, do, "stop"):\n    {CHARGE}\n{SLEEP}'
    shop.start(block.format("stop"))
    shop.deploy(block.format("halt"))
    if is_cancelled:
        shop.handle.cancel()
        shop.sandbox.drain()
        shop.app.answer(
            shop.handle, "fail"
        )  # The replay has not reached the last step, so the task asks first.
    assert (shop.is_held(), shop.done) == (True, ["charge", "stop"])


def test_a_task_that_waits_for_corrected_code_can_be_cancelled_and_undone(shop):
    shop.start(lines(undo("refund"), CHARGE, SLEEP))
    shop.deploy(lines(undo("refund"), PAY, SLEEP))
    assert shop.is_held()
    shop.handle.cancel()
    assert shop.ends("cancelled") == ["charge", "refund"]


# --- concurrency ------------------------------------------------------------------------------------------------------


def test_a_renamed_step_is_found_in_a_branch_beside_the_tasks_wait(app, sandbox, monkeypatch):
    monkeypatch.setattr(replay_gaps, "_PATIENCE", 0.01)
    shop, body = Shop(app, sandbox, "async"), 'await asyncio.gather(ctx.sleep("packing", "1m"), {})'
    shop.start(body.format(CHARGE.removeprefix("await ")))
    shop.deploy(body.format(PAY.removeprefix("await ")))
    assert (shop.is_held(), shop.done) == (True, ["charge"])


def test_a_renamed_step_that_a_failed_run_has_not_begun_is_still_new(app, sandbox, monkeypatch):
    monkeypatch.setattr(replay_gaps, "_PATIENCE", 0.01)
    shop = Shop(app, sandbox, "async")
    shop.start(lines(undo("refund"), CHARGE, SLEEP))
    body = f"""
        {undo("refund")}
        paying = asyncio.ensure_future(ctx.step("pay", do, "charge"))
        await asyncio.sleep(0)
        assert ctx.attempt > 1
        await paying
        {SLEEP}
        """
    shop.deploy(body)
    sandbox.advance("2m")
    assert (shop.is_held(), shop.done) == (True, ["charge"])


def test_a_step_in_one_branch_is_not_ahead_of_the_finished_steps_of_another(app, sandbox):
    shop = Shop(app, sandbox, "async")
    body = f"async def first():\n    {{}}\nasync def second():\n{indent(OLD, '    ')}\n"
    body += "await asyncio.gather(first(), second())"
    shop.start(body.format("pass"))
    shop.deploy(body.format(step("thank")))
    assert shop.ends() in (["log", "charge", "thank", "ship"], ["log", "charge", "ship", "thank"])


def test_a_step_on_one_thread_lets_the_other_threads_catch_up(app, sandbox, monkeypatch):
    shop, has_paused = Shop(app, sandbox, "ordinary"), Event()
    monkeypatch.setattr(changed_code_guard, "_MAX_PAUSES", 10**4)
    monkeypatch.setattr(
        changed_code_guard, "sleep", lambda seconds: has_paused.set() or Event().wait(seconds)
    )
    shop.start(lines(CHARGE, SLEEP))
    body = f"""
        with ThreadPoolExecutor(1) as pool:
            thanking = pool.submit(ctx.step, "thank", do, "thank")
            wait_until(has_paused.is_set)
            {CHARGE}
            thanking.result()
        {SLEEP}
        """
    shop.deploy(body, has_paused=has_paused, wait_until=wait_until, ThreadPoolExecutor=ThreadPoolExecutor)
    sandbox.advance("2m")
    assert (shop.handle.status(), shop.done) == ("completed", ["charge", "thank"])


# --- what counts as code ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("top", "name"),
    [
        ('NAME = "@"', "NAME"),
        ('NAME = "@ {}"', "NAME.format(1)"),
        ('NAME = "@ %d"', "NAME % 1"),
        ('NAME = Step("@")', "NAME"),
        ('names = ("@",)', "names[0]"),
        ('NAMES = {"first": "@"}', 'NAMES["first"]'),
        ('class Names:\n    first = "@"', "Names.first"),
        ('class Names(StrEnum):\n    FIRST = "@"', "Names.FIRST.value"),
        ('def name(text="@"):\n    return text', "name()"),
        ('class Names:\n    def first(self):\n        return "@"\nnames = Names()', "names.first()"),
    ],
)
def test_a_name_in_a_constant_counts_as_code(app, sandbox, top, name):
    shop, body = Shop(app, sandbox, "ordinary"), lines(f'ctx.step({name}, do, "money")', SLEEP)
    shop.start(body, top.replace("@", "charge"))
    shop.deploy(body, top.replace("@", "pay"))
    assert (shop.is_held(), shop.done) == (True, ["money"])


def test_unchanged_code_is_not_checked_on_another_host_with_other_data(shop):
    body = f'for user in unsent:\n    await ctx.step(f"mail {{user}}", do, user + HOST)\n{SLEEP}'
    shop.start(body, 'unsent, HOST = ["ann"], "@one"')
    shop.deploy(body, 'unsent, HOST = ["bob"], "@two"')
    assert shop.ends() == ["ann@one", "bob@two"]


def test_a_step_without_a_checksum_counts_as_one_of_other_code(shop):
    """Releases before 3.0 stored none."""
    shop.start(OLD)
    rows(shop.app.engine.db_path, "UPDATE checkpoints SET code = NULL")
    shop.deploy(lines(LOG, PAY, SLEEP, SHIP))
    assert shop.is_held()
    shop.deploy(OLD)
    assert shop.ends() == ["log", "charge", "ship"]


@pytest.mark.sqlite
def test_an_upgraded_task_passes_by_the_alert_of_its_failed_attempt(path, clock):
    done = []

    def report(ctx: Context) -> None:
        try:
            assert ctx.attempt > 1
        except AssertionError:
            ctx.step("alert", done.append, "alert")
            raise
        ctx.step("save", done.append, "save")

    for is_upgraded in (False, True):
        app = Dura(path)
        with closing(DurableEngine(path, clock=clock)) as engine:
            app.use(engine)
            task = app.task(report)
            if not is_upgraded:
                task.spawn()
            process_task(engine, handlers=app.handlers(), task=engine.claim_task(worker_id="w"))
        if not is_upgraded:
            take_back(path, 18)
            clock.advance(600)
    assert done == ["alert", "save"]


def test_a_dry_run_names_a_map_ahead_of_the_open_wait_but_not_a_new_look_at_a_result(shop):
    spawn = 'child = await ctx.spawn(parcel, "a")'
    shop.start(lines(spawn, SLEEP))
    shop.deploy(lines(spawn, "await child.aresult()" if shop.is_async else "child.result()", SLEEP))
    assert check_deploy(shop.app).findings == ()
    shop.deploy(lines(spawn, 'await ctx.map("more", parcel, ["b"])', SLEEP))
    with pytest.raises(UnsafeDeploy, match="spawn the tasks of `more`"):
        check_deploy(shop.app)


ALERTING = f"""
try:
    {CHARGE}
except StepFailed:
    {step("alert")}
    raise
{SHIP}
"""


@pytest.mark.parametrize("patched", [False, True])
def test_a_step_back_to_a_requeued_step_passes_the_handler_that_was_done_by_hand(shop, patched):
    shop.refused.add("charge")
    shop.down.add("alert")
    shop.start(ALERTING)
    engine, task_id = shop.app.engine, shop.handle.task_id
    # Formats before 21 did not record that an unfinished step is a handler.
    engine.database.write(lambda tx: tx.execute("UPDATE dura_calls SET code = NULL, role = NULL"))
    engine.set_step_result(task_id, "alert", None)
    shop.ends("failed")
    engine.requeue_task(task_id, allow="*")  # The next failure is stored after its handler.
    shop.ends("failed")
    shop.refused.clear()
    mail = f'if ctx.patched("mail"):\n    {step("mail")}' * patched
    shop.deploy(ALERTING.replace(CHARGE, step("charge", attempts=3)) + mail)
    engine.requeue_task(task_id, from_step="charge", allow="*")
    assert shop.ends() == ["charge", "ship", *["mail"] * patched]


@pytest.mark.parametrize("is_in_doubt", [False, True])
def test_the_next_attempt_passes_a_handler_whose_result_an_operator_has_given(shop, is_in_doubt):
    (shop.down if is_in_doubt else shop.refused).add("alert")
    shop.start(f"""
        try:
            assert ctx.attempt > 1
        except AssertionError:
            {step("alert", once=True)}
            raise
        {SHIP}
    """)
    if is_in_doubt:
        shop.app.answer(shop.handle.task_id, {"result": None})
    else:
        shop.app.engine.set_step_result(shop.handle.task_id, "alert", None)
    assert shop.ends() == ["ship"]


@pytest.mark.parametrize("options", [{}, {"once": True}, {"irreversible": True}], ids=str)
def test_the_next_attempt_passes_a_handler_that_got_its_result_while_it_was_unfinished(shop, options):
    shop.down.add("alert")
    shop.start(f"""
        try:
            assert len(tries) > 0
        except AssertionError:
            {step("alert", **options)}
            tries.append(1)
            raise
        {SHIP}
    """, tries=[])  # fmt: skip
    shop.app.engine.set_step_result(shop.handle.task_id, "alert", None)
    sql = "SELECT role FROM checkpoints WHERE checkpoint_name = 'alert'"
    assert rows(shop.app.engine.db_path, sql) == [("handler",)]
    assert shop.ends() == ["ship"]


def test_unchanged_code_may_pass_by_a_step_that_got_its_result_while_it_was_retrying(shop):
    shop.down.add("first")
    unsent = ["first"]
    shop.start(f"for row in unsent:\n    await ctx.step(row, do, row)\n{SHIP}", unsent=unsent)
    shop.app.engine.set_step_result(shop.handle.task_id, "first", None)
    unsent[:] = ["second"]
    assert shop.ends() == ["second", "ship"]


# The deployed sources use these names.
USED_BY_THE_SOURCES = asyncio, AsyncContext, Context, InvalidValue, Step, StepFailed, StrEnum


def helper_of(shop, body):
    """Return a dict with a function that has this body. The checksum of a task does not follow a dict."""
    source = f"async def helper(ctx):\n{indent(body, '    ')}"
    names = globals() | {"do": shop.do, "__name__": "shop.billing"}
    exec(source if shop.is_async else re.sub(r"await |async ", "", source), names)
    return {"pay": names["helper"]}


HELPER = 'await helpers["pay"](ctx)'


def test_a_renamed_step_in_a_helper_that_the_checksum_misses_waits(shop):
    body = lines(HELPER, SLEEP, SHIP)
    shop.start(body, helpers=helper_of(shop, CHARGE))
    shop.deploy(body, helpers=helper_of(shop, PAY))
    assert (shop.is_held(), shop.done) == (True, ["charge"])
    shop.deploy(body, helpers=helper_of(shop, step("pay", "charge", was="charge")))
    assert shop.ends() == ["charge", "ship"]


@pytest.mark.parametrize("call", [HELPER, 'await asyncio.gather(helpers["pay"](ctx))'])
@pytest.mark.parametrize("form", ["await {}", "await asyncio.gather({})", "await asyncio.create_task({})"])
def test_a_missed_helper_is_found_across_asyncio_tasks(app, sandbox, call, form):
    shop, body = Shop(app, sandbox, "async"), lines(call, SLEEP)
    shop.start(body, helpers=helper_of(shop, form.format(CHARGE.removeprefix("await "))))
    shop.deploy(body, helpers=helper_of(shop, form.format(PAY.removeprefix("await "))))
    assert (shop.is_held(), shop.done) == (True, ["charge"])


def test_a_renamed_undo_step_in_a_missed_helper_does_not_run_again(shop):
    body = lines('ctx.on_failure("release", do, "release")', HELPER, CHARGE, SHIP)
    shop.refused.add("ship")
    shop.down.add("release")
    shop.start(body, helpers=helper_of(shop, 'ctx.on_failure("refund", do, "refund")'))
    shop.down.clear()
    shop.deploy(body, helpers=helper_of(shop, 'ctx.on_failure("pay back", do, "refund")'))
    assert shop.is_held()
    assert shop.done.count("refund") == 1


def test_an_unchanged_helper_that_the_checksum_misses_does_not_wait(shop):
    shop.down.add("ship")
    shop.start(HELPER, helpers=helper_of(shop, OLD))
    assert not shop.is_held()
    shop.down.clear()
    shop.sandbox.advance(hours=1)
    assert shop.ends() == ["log", "charge", "ship"]


def test_unchanged_code_may_pass_a_step_by_after_a_missed_helper_has_returned(shop):
    unsent = ["ann", "bob"]
    loop = "for user in list(unsent):\n    await ctx.step(user, unsent.remove, user)\n"
    body = lines(HELPER, loop + '    await ctx.sleep(f"after {user}", "1m")')
    shop.start(body, helpers=helper_of(shop, LOG), unsent=unsent)
    shop.sandbox.advance(hours=1)
    assert (shop.handle.status(), unsent) == ("completed", [])


RANDOM_KEY = 'await parcel.options(key=uuid4().hex).aspawn("payout")'


@pytest.mark.parametrize(
    ("correction", "count"),
    [
        ('if ctx.patched("key"):\n    await parcel.options(key=ctx.task_id).aspawn("payout")', 1),
        ('await ctx.step(Step("again", new=True), lambda: parcel.spawn("payout").task_id)', 2),
    ],
)
def test_a_new_key_waits_while_an_equal_spawn_is_ahead(shop, correction, count):
    shop.start(lines(RANDOM_KEY, SLEEP, SHIP), uuid4=uuid4)
    assert (shop.is_held(), shop.done) == (True, ["payout"])
    assert "ctx.task_id" in shop.reasons[0]
    shop.deploy(lines(correction, SLEEP, SHIP))
    assert sorted(shop.ends()) == [*["payout"] * count, "ship"]


def test_a_new_key_waits_in_the_handler_of_a_failed_step(shop):
    shop.refused.add("charge")
    shop.down.add("ship")
    shop.start(f"try:\n    {CHARGE}\nexcept StepFailed:\n    {RANDOM_KEY}\n{SHIP}", uuid4=uuid4)
    assert (shop.is_held(), shop.done) == (True, ["payout"])


def test_new_keys_with_equal_arguments_run_once_the_stored_ones_are_repeated(shop):
    spawn = 'await parcel.options(key=f"fee {month}").aspawn("fee")'
    shop.start(f'for month in range(3):\n    {spawn}\n    await ctx.sleep(f"month {{month}}", 10)')
    assert shop.ends() == ["fee"] * 3


def test_each_attempt_may_spawn_an_alert_with_a_key_of_its_own(shop):
    alert = 'await parcel.options(key=f"alert {ctx.attempt}").aspawn("alert")'
    shop.start(f"try:\n    1 / (ctx.attempt > 2)\nexcept ZeroDivisionError:\n    {alert}\n    raise")
    shop.sandbox.advance(minutes=10)
    assert shop.ends() == ["alert"] * 2


RISK = 'risk = await ctx.step(Step("risk", new=True), int, 1)'
ASK = 'await ctx.ask("approve", "Ship?")'


def report_below_a_new_step(shop, *body):
    shop.start(lines(CHARGE, ASK))
    shop.deploy(lines(RISK, *body))
    try:
        return check_deploy(shop.app)
    except UnsafeDeploy as unsafe:
        return unsafe.report


@pytest.mark.parametrize(
    ("use", "words"),
    [
        ("if risk > 5:\n    return", "checked with guessed results"),
        ("if not risk:\n    raise GiveUp('fraud')", "checked with guessed results"),
        ("label = f'{risk}'", "checked with guessed results"),
        ("while risk or not risk:\n    pass", "was not checked"),
    ],
)
def test_a_dry_run_passes_a_declared_step_whose_result_is_needed(shop, use, words):
    report = report_below_a_new_step(shop, use, CHARGE, ASK)
    [finding] = (each for each in report.findings if each.kind == "needs_result")
    assert (report.is_safe, finding.step) == (True, "risk")
    assert words in finding.message
    assert (shop.is_held(), shop.done) == (False, ["charge"])


@pytest.mark.parametrize(
    ("body", "judgement"),
    [
        (("if risk > 5:\n    return", PAY, ASK), "unsafe"),
        ((f"if risk > 5:\n    {step('review')}\n    return", CHARGE, ASK), "unsafe"),
        (("if risk > 5:\n    return", CHARGE, ASK.replace("Ship", "Send")), "unsafe"),
        (("if risk > 5:\n    return", CHARGE, ASK.replace("approve", "review")), "unsafe"),
        (("if risk > 5:\n    return", "missing", CHARGE, ASK), "undecided"),
        (("if risk > 5:\n    missing", CHARGE, ASK), "undecided"),
        (("if risk > 5:\n    return", "raise GiveUp('always')", CHARGE, ASK), "undecided"),
        (("missing", CHARGE, ASK), "undecided"),
    ],
)
def test_a_declared_step_hides_no_mistake_below_it(shop, body, judgement):
    report = report_below_a_new_step(shop, *body)
    assert (report.is_safe, report.findings[0].judgement) == (False, judgement)
