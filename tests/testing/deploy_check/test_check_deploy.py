"""What `check_deploy` says of single changes. `tests/simulations/deploys` compares it with workers, for generated ones."""

import asyncio
import gc
import logging
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Literal

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, Rate, Step
from dura.app.dry_run import check_deploy as survey
from dura.app.dry_run import trace
from dura.testing import UnsafeDeploy, check_deploy
from support.scenarios.kinds import both_kinds, task_of


@pytest.fixture
def new(app):
    """The next version of `app`. It has not used the store, so the sandbox does not run its tasks."""
    return Dura(app.path)


def report_of(app, **options):
    try:
        return check_deploy(app, **options)
    except UnsafeDeploy as error:
        return error.report


def found(app, **options):
    return [
        (each.judgement, each.kind, each.step, each.recorded) for each in report_of(app, **options).findings
    ]


def program(app, kind, calls, done):
    """A task `order` that makes these calls. `a<b` is a step with `was`, and `a?` one under a patch."""

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> None:
        for call in calls.split():
            what, _, name = call.rpartition(":")
            name, _, was = name.partition("<")
            if what == "event":
                await ctx.wait_for_event(name)
            elif what == "sleep":
                await ctx.sleep(name, "1d")
            elif what == "ask":
                await ctx.ask(name, "Go on?")
            elif what == "receive":
                await ctx.receive(name)
            elif what == "restart":
                await ctx.restart()
            elif what == "undo":
                ctx.on_failure(name, done.append, name)
            elif what == "fail":
                await ctx.step(Step(name, was=was or None), int, "no number")
            elif not name.endswith("?") or ctx.patched(name):
                await ctx.step(Step(name, was=was or None), done.append, name)

    return order


OLD = "reserve charge undo:refund event:packed ship"

CHANGES = {
    OLD: [],
    f"{OLD} review": [],
    "reserve charge undo:refund event:packed label ship": [],
    "reserve pay<charge undo:refund event:packed ship": [],
    "reserve weigh? charge undo:refund event:packed ship": [],
    "charge reserve undo:refund event:packed ship": [],
    "charge undo:refund event:packed reserve ship": [],
    "charge undo:refund event:packed ship": [("safe", "removed", None, "reserve")],
    "reserve undo:refund event:packed ship": [("safe", "removed", None, "charge")],
    "reserve pay undo:refund event:packed ship": [("unsafe", "renamed", "pay", "charge")],
    "reserve charge weigh undo:refund event:packed ship": [("unsafe", "inserted", "weigh", None)],
    "reserve charge event:packed undo:refund ship": [("unsafe", "lost_undo", None, "refund")],
    "reserve restart: charge undo:refund event:packed": [("unsafe", "inserted", "restart", None)],
    "reserve charge event:packed ship": [("unsafe", "lost_undo", None, "refund")],
    "reserve charge undo:refund event:boxed ship": [("unsafe", "stranded", "boxed", "packed")],
    "reserve charge undo:refund ship": [("unsafe", "stranded", None, "packed")],
    "reserve charge undo:refund sleep:packed ship": [("unsafe", "stranded", "packed", None)],
}


@both_kinds
@pytest.mark.parametrize("calls", CHANGES)
def test_a_change_under_waiting_tasks(sandbox, app, new, done, kind, calls):
    program(app, kind, OLD, done).spawn()
    sandbox.drain()
    program(new, kind, calls, done)
    assert found(new) == CHANGES[calls]
    assert done == ["reserve", "charge"]


@both_kinds
@pytest.mark.parametrize(
    ("old", "calls", "findings"),
    [
        ("ask:ok", "ask:fine", [("unsafe", "asked_again", "fine", "ok")]),
        ("receive:next", "receive:command", []),
        ("sleep:trial", "sleep:test", [("unsafe", "waits_again", "test", "trial")]),
        ("sleep:trial bill", "bill", [("safe", "removed", None, "trial")]),
        ("fail:charge", "fail:charge", []),
        ("fail:charge", "fail:pay<charge", []),
        ("fail:charge", "fail:pay", [("undecided", "renamed", "pay", "charge")]),
        ("fail:charge", "weigh fail:charge", [("unsafe", "inserted", "weigh", None)]),
    ],
)
def test_a_change_of_the_call_at_which_a_task_stands(sandbox, app, new, done, kind, old, calls, findings):
    program(app, kind, old, done).spawn()
    sandbox.drain()
    program(new, kind, calls, done)
    assert found(new) == findings


def test_a_finding_has_the_count_an_example_the_line_and_advice_that_works(sandbox, app, new, done):
    before = program(app, "ordinary", OLD, done)
    ids = [before.spawn().task_id for _ in range(3)]
    sandbox.drain()
    step = Step("pay")

    @new.task
    def order(ctx: Context) -> None:
        ctx.step("reserve", print)
        ctx.step(step, print)
        ctx.on_failure("refund", int)
        ctx.wait_for_event("packed")

    with pytest.raises(
        UnsafeDeploy, match=r"3 tasks of `order` would wait .* `pay` .* finished `charge`"
    ) as raised:
        check_deploy(new)
    [finding] = raised.value.report.findings
    assert (finding.count, finding.file, finding.source) == (3, __file__, "ctx.step(step, print)")
    assert finding.example in ids
    assert '`was="charge"`' in finding.advice
    step = Step("pay", was="charge")
    assert check_deploy(new).replayed == 3


def test_the_advice_names_the_first_name_of_a_step_without_its_scope(sandbox, app, done):
    step = Step("pay", was="charge")

    @app.task
    def order(ctx: Context) -> None:
        ctx.scope("o1").step(step, done.append, "charge")
        ctx.wait_for_event("packed")

    order.spawn()
    sandbox.drain()
    step = Step("bill")
    assert '`was="charge"`' in report_of(app).findings[0].advice
    step = Step("bill", was="charge")
    assert found(app) == []


def test_allowing_one_new_step_does_not_hide_a_rename_beside_it(sandbox, app, new, done):
    program(app, "ordinary", OLD, done).spawn()
    sandbox.drain()
    program(new, "ordinary", "reserve charges pay undo:refund event:packed", done)
    assert found(new, allow=["charges"]) == [
        ("unsafe", "renamed", "pay", "charge"),
        ("allowed", "inserted", "charges", None),
    ]


@both_kinds
@pytest.mark.parametrize("calls", ["reserve change pay", "hold weigh pay"])
def test_the_advice_gives_a_former_name_only_to_the_step_that_had_it(sandbox, app, new, done, kind, calls):
    program(app, kind, "reserve charge event:packed", done).spawn()
    sandbox.drain()
    program(new, kind, f"{calls} event:packed", done)
    renamed = [each for each in report_of(new).findings if each.kind == "renamed"]
    assert renamed
    for each in renamed:
        advice = each.advice.partition(". ")[0]
        assert (f'was="{each.recorded}"' in advice, each.step in advice) == (True, False)


def test_a_step_that_is_inserted_further_up_is_not_taken_for_the_renamed_one(sandbox, app, new, done):
    program(app, "ordinary", "reserve charge event:packed", done).spawn()
    sandbox.drain()
    program(new, "ordinary", "change reserve pay event:packed", done)
    assert found(new) == [("unsafe", "inserted", "change", None), ("unsafe", "renamed", "pay", "charge")]


def work_of(function):
    """Counts the calls that a function makes. A call that goes through a whole set counts once for each member."""
    work = 0

    def count(_frame, event, called):
        nonlocal work
        is_bulk = event == "c_call" and called.__name__ in ("difference", "union", "copy")
        work += 1 + (len(getattr(called, "__self__", ())) if is_bulk else 0)

    before = sys.getprofile()
    gc.disable()  # A collection would add the finalizers of what earlier tests have left.
    sys.setprofile(count)
    try:
        function()
    finally:
        sys.setprofile(before)
        gc.enable()
    return work


@pytest.mark.slow
@pytest.mark.sqlite
@pytest.mark.parametrize("steps", [("check", "store"), ("check", "save")])
def test_the_work_for_a_changed_loop_grows_linearly_with_its_rounds(sandbox, app, steps):
    names = ("store",)

    @app.task
    def load(ctx: Context, rounds: int) -> None:
        for number in range(rounds):
            for name in (*names, "mail"):
                ctx.step(f"{name} {number}", int)
            ctx.on_failure(f"erase {number}", int)
        ctx.sleep("rest", "9d")

    ids = [load.spawn(rounds).task_id for rounds in (100, 150, 200)]
    sandbox.drain()
    names = steps
    replay = partial(survey.replay_tasks, app, app.engine.database.address)
    assert replay().unsafe == 3
    few, more, many = (work_of(partial(replay, task=each)) for each in ids)
    assert many - more < 1.05 * (more - few)


def test_another_task_shows_that_the_next_call_is_not_a_removed_step_under_a_new_name(sandbox, app, new):
    def shipment() -> None: ...

    ship, new_ship = (version.task(name="ship")(shipment) for version in (app, new))

    @app.task
    def order(ctx: Context, stops: bool) -> None:
        ctx.step("log", int)
        if stops:
            raise OSError
        ship.spawn()

    @new.task(name="order")
    def shorter(ctx: Context, stops: bool) -> None:
        new_ship.spawn()

    order.spawn(True)
    sandbox.drain()
    assert found(new) == [("undecided", "renamed", "ship", "log")]
    order.spawn(False)
    sandbox.drain()
    assert found(new) == [("safe", "removed", None, "log")]


@both_kinds
def test_a_step_in_a_loop_would_run_for_past_rounds(sandbox, app, new, kind):
    for version in (app, new):

        @task_of(version, kind, name="plan")
        async def plan(ctx: AsyncContext, version=version) -> None:
            for month in range(12):
                if version is new:
                    await ctx.step(f"fee {month}", int)
                await ctx.sleep(f"month {month}", "30d")

    app.engine.spawn_task(name="plan", params={})
    sandbox.advance(days=160)
    [finding] = report_of(new).findings
    assert (finding.kind, finding.step) == ("past_rounds", "fee 0")
    assert "6 calls" in finding.message
    assert check_deploy(new, allow=["fee *"]).findings[0].judgement == "allowed"


@dataclass
class Receipt:
    number: int


@both_kinds
@pytest.mark.parametrize("what", ["parameter", "result", "child", "message", "question", "name", "event"])
def test_what_does_not_fit(sandbox, app, new, kind, what):
    def define(version, changed):
        def child() -> int:
            return 1

        child.__annotations__["return"] = Receipt if changed == "child" else int
        child = version.task(child)

        async def order(ctx: AsyncContext, number: str) -> None:
            await ctx.step(Step("charge", returns=Receipt if changed == "result" else int), int)
            await ctx.spawn(child)
            await ctx.wait_for_event("weighed", Receipt if changed == "event" else int)
            await ctx.ask("ok", "Really?" if changed == "question" else "Go on?")
            await ctx.receive("command", Literal["stop"] if changed == "message" else str)

        order.__annotations__["number"] = Receipt if changed == "parameter" else str
        return task_of(version, kind, name="purchase" if changed == "name" else "order")(order)

    handle = define(app, None).spawn("o1")
    sandbox.drain()
    app.emit("weighed", 5)
    if what != "event":
        sandbox.drain()
    handle.send("go")
    assert found(app) == []
    define(new, what)
    [finding] = report_of(new).findings
    kinds = {"message": "unfit_message", "question": "asked_again", "name": "unknown_name"}
    assert (finding.judgement, finding.kind) == ("unsafe", kinds.get(what, "unfit"))
    if kind == "async":  # The other kind has the lines of `task_of`.
        assert finding.file == (None if what == "name" else __file__)


@both_kinds
def test_an_allowed_step_whose_result_is_needed_leaves_it_undecided(sandbox, app, new, done, kind):
    program(app, kind, "event:packed", done).spawn()
    sandbox.drain()

    @task_of(new, kind)
    async def order(ctx: AsyncContext) -> None:
        if await ctx.step("weigh", int) > 5:
            await ctx.wait_for_event("packed")

    assert found(new, allow=["weigh"]) == [("undecided", "needs_result", "weigh", None)]


@both_kinds
@pytest.mark.parametrize(
    ("steps", "findings"),
    [
        (["pay"], [("unsafe", "renamed", "pay", "charge")]),
        (["weigh", "charge"], [("unsafe", "inserted", "weigh", None)]),
    ],
)
def test_a_new_step_is_told_from_a_renamed_one_although_its_result_is_needed(
    sandbox, app, new, kind, steps, findings
):
    for version in (app, new):

        @task_of(version, kind)
        async def order(ctx: AsyncContext, version=version) -> None:
            for name in steps if version is new else ["charge"]:
                assert await ctx.step(name, int, "7") > 5
            await ctx.wait_for_event("packed")

    app.engine.spawn_task(name="order", params={})
    sandbox.drain()
    assert found(new) == findings


@both_kinds
def test_an_undo_step_that_is_renamed_while_its_task_is_undone(sandbox, app, new, done, kind):
    def define(version, refund, release):
        @task_of(version, kind)
        async def order(ctx: AsyncContext) -> None:
            ctx.on_failure(release, int, "fails")
            await ctx.step("charge", int)
            ctx.on_failure(refund, done.append, refund)
            raise GiveUp("no")

        return order

    define(app, "refund", "release").spawn()
    sandbox.drain()
    assert found(app) == []
    define(new, "pay back", "release")
    assert found(new) == [("unsafe", "renamed", "pay back", "refund")]
    define(other := Dura(app.path), "refund", "free")
    assert found(other) == [("unsafe", "lost_undo", None, "release")]
    assert done == ["refund"]


def test_a_renamed_branch_of_an_async_function_is_found_at_the_line_that_gathers(sandbox, app, new):
    for version in (app, new):

        @version.task
        async def order(ctx: AsyncContext, version=version) -> None:
            name = "pay" if version is new else "charge"
            await asyncio.gather(ctx.step(name, int), ctx.step("mail", int))
            async with asyncio.timeout(3600):
                await ctx.wait_for_event("packed")

    app.engine.spawn_task(name="order", params={})
    sandbox.drain()
    assert found(app) == []
    [finding] = report_of(new).findings
    assert (finding.judgement, finding.step, finding.recorded) == ("unsafe", "pay", "charge")
    assert finding.source.startswith("await asyncio.gather(")


@both_kinds
def test_no_hook_is_called_nothing_is_logged_and_code_past_the_task_does_not_run(
    sandbox, app, done, kind, caplog
):
    class Noting:
        def running(self, ctx):
            done.append("running")

        def spawning(self, spawn):
            done.append("spawning")

    child = app.task(name="child")(lambda: None)

    @task_of(app, kind, rate=Rate("orders", 1, per=3600))
    async def order(ctx: AsyncContext) -> None:
        app.emit("begun")
        await ctx.progress(1) if kind == "ordinary" else ctx.progress(1)
        await ctx.spawn(child)
        await ctx.step("charge", done.append, "charge")
        done.append("past the step")

    order.spawn()
    app.hook(Noting())
    with caplog.at_level(logging.DEBUG):
        assert check_deploy(app).replayed == 1
    assert (done, [each for each in caplog.records if each.name.startswith("dura")]) == ([], [])
    assert app.emit("begun")


@both_kinds
def test_a_task_that_hangs_raises_or_writes_does_not_stop_the_others(sandbox, app, new, kind, monkeypatch):
    over, hanging = threading.Event(), threading.Event()
    for module in (survey, trace):
        monkeypatch.setattr(module, "monotonic", lambda: 60.0 * hanging.is_set())
    for version in (app, new):

        @task_of(version, kind)
        async def order(ctx: AsyncContext, does: str, version=version) -> None:
            is_new = version is new
            if is_new and does == "hangs":
                hanging.set() or over.wait(60)
            if is_new and does == "raises":
                raise SystemExit("password=hunter2")
            if is_new and does == "writes":
                new.engine.set_state(namespace="shop", key="seen", value=1)
            await ctx.wait_for_event("packed")

    for does in ("hangs", "raises", "writes", "nothing"):
        app.engine.spawn_task(name="order", params={"does": does})
    sandbox.drain()
    try:
        report = report_of(new)
    finally:
        over.set()
    assert (report.replayed, report.unsafe, report.undecided) == (4, 0, 3)
    assert {each.kind: each.source for each in report.findings} == {
        "hangs": "hanging.set() or over.wait(60)",
        "raises": 'raise SystemExit("password=[hidden]")',
        "writes": 'new.engine.set_state(namespace="shop", key="seen", value=1)',
    }
    assert "hunter2" not in repr(report)
    assert app.engine.get_state(namespace="shop", key="seen") is None


def test_unchanged_code_is_safe_also_if_its_task_is_about_to_fail_or_was_requeued(sandbox, app):
    @app.task
    def refused(ctx: Context) -> None:
        if not ctx.wait_for_event("verdict"):
            raise GiveUp("refused")

    @app.task
    def requeued(ctx: Context) -> None:
        try:
            ctx.step(Step("work", attempts=1), int, "no number")
            ctx.step("more", int)
        finally:
            ctx.step("clean up", int)

    refused.spawn()
    failed = requeued.spawn()
    sandbox.drain()
    app.emit("verdict", False)
    app.engine.requeue_task(failed.task_id, allow="*")
    assert found(app) == [("safe", "raises", None, None)]


def test_tasks_whose_step_names_differ_are_one_group(sandbox, app, new):
    for version in (app, new):

        @version.task
        def order(ctx: Context, number: int, version=version) -> None:
            name = "pay" if version is new else "charge"
            ctx.step(f"{name} o{number}", int)
            ctx.sleep("cool off", "1d")

    for number in range(30):
        app.engine.spawn_task(name="order", params={"number": number})
    sandbox.drain()
    assert [each.count for each in report_of(new).findings] == [30]


def test_a_function_that_loses_its_context_would_repeat_its_steps(sandbox, app, new, done):
    program(app, "ordinary", OLD, done).spawn()
    sandbox.drain()
    new.task(name="order")(lambda: done.append("called"))
    assert found(new) == [("unsafe", "renamed", None, None)]
    assert "called" not in done


def test_it_works_beside_the_workers_of_the_same_application(path, done):
    app = Dura(path)
    order = program(app, "ordinary", OLD, done)
    with app.workers(2):
        handles = [order.spawn() for _ in range(30)]
        assert check_deploy(app).is_safe
        app.emit("packed")
        assert check_deploy(app).is_safe
        for handle in handles:
            handle.result(60)
    assert sorted(done) == sorted(["reserve", "charge", "ship"] * 30)


@pytest.mark.parametrize("options", [{"timeout": 0}, {"allow": [1]}, {"filter": "state:nonsense"}])
def test_bad_arguments_are_refused(app, options):
    with pytest.raises(InvalidValue):
        check_deploy(app, **options)


def test_a_task_that_has_run_a_step_under_both_names_does_not_make_a_rename_safe(sandbox, app, new):
    name = "charge"

    @app.task
    def order(ctx: Context, stops: bool) -> None:
        ctx.step(name, int)
        if stops:
            raise OSError
        ctx.wait_for_event("packed")

    order.spawn(False)
    order.spawn(True)
    sandbox.drain()
    name = "pay"
    app.emit("packed")
    sandbox.drain()
    assert found(app) == [("undecided", "renamed", "pay", "charge")]


def test_a_retrying_branch_does_not_hide_a_rename_in_another(sandbox, app):
    name = "charge"

    @app.task
    async def order(ctx: AsyncContext) -> None:
        async def charges() -> None:
            for number in range(2):
                await ctx.step(f"{name} {number}", int)

        await asyncio.gather(ctx.step("flaky", int, "no number"), charges())

    order.spawn()
    sandbox.drain()
    assert found(app) == []
    name = "pay"
    assert found(app) == [("undecided", "renamed", "pay 0", "charge 0")]


@pytest.mark.parametrize("how", [{}, {"from_step": "charge"}, {"keep_checkpoints": False}])
def test_failed_tasks_are_counted_and_unchanged_code_is_safe_after_each_kind_of_requeue(
    sandbox, app, new, done, how
):
    failed = program(app, "ordinary", "reserve charge fail:ship", done).spawn()
    sandbox.advance(hours=1)
    program(new, "ordinary", "reserve pay fail:ship", done)
    assert (check_deploy(new).replayed, check_deploy(new).failed) == (0, 1)
    assert found(new, filter="state:failed")[0] == ("unsafe", "renamed", "pay", "charge")
    app.engine.requeue_task(failed.task_id, **how)
    assert found(app) == []


def test_the_stored_failure_of_a_step_is_not_reported_as_a_fault_of_the_new_code(sandbox, app, new, done):
    program(app, "ordinary", "reserve fail:ship", done).spawn()
    sandbox.advance(hours=1)
    program(new, "ordinary", "reserve ship", done)
    [finding] = check_deploy(new, filter="state:failed").findings
    assert (finding.judgement, finding.recorded) == ("safe", "ship")
    assert "would get the stored failure of `ship`. A dry run calls no steps" in finding.message


def test_a_step_on_a_thread_is_not_new_because_others_have_overtaken_it(sandbox, app):
    items = [1, 2, 3]

    @app.task
    def order(ctx: Context) -> None:
        with ThreadPoolExecutor(1) as threads:
            list(threads.map(lambda item: ctx.step(f"pack {item}", int), items))
        raise OSError

    order.spawn()
    sandbox.drain()
    items.insert(0, 0)  # As if its worker had been killed in that step.
    assert check_deploy(app).is_safe


@pytest.mark.parametrize(
    ("kind_now", "findings"), [(str, []), (int, [("unsafe", "unfit_message", "command", None)])]
)
def test_an_unread_message_is_checked_behind_results_that_do_not_exist_yet(sandbox, app, kind_now, findings):
    message_kind = str

    @app.task
    def order(ctx: Context) -> None:
        if not ctx.ask("ok", "Go on?"):
            raise GiveUp("refused")
        if ctx.step("weigh", dict)["kilos"] * 2 > 5:
            ctx.receive("command", message_kind)

    handle = order.spawn()
    sandbox.drain()
    handle.send("go")
    message_kind = kind_now
    assert found(app) == findings


def test_an_old_result_that_breaks_the_next_line_is_undecided(sandbox, app):
    key = "total"

    @app.task
    def order(ctx: Context) -> int:
        return ctx.wait_for_event("billed")[key]

    order.spawn()
    sandbox.drain()
    app.emit("billed", {"total": 1})
    assert found(app) == []
    key = "amount"
    assert found(app) == [("undecided", "raises", None, None)]
    assert check_deploy(app, allow=["order"]).is_safe


def test_advice_on_patches_is_right_for_a_loop_and_for_a_patch_that_is_removed_too_early(sandbox, app):
    version = 1

    @app.task
    def plan(ctx: Context) -> None:
        for month in range(3):
            if version == 2 or (version == 3 and ctx.patched(f"fee {month}")):
                ctx.step(f"fee {month}", int)
            ctx.sleep(f"month {month}", "30d")

    plan.spawn()
    sandbox.drain()
    version = 2
    assert "in a loop with the counter in the patch's name" in report_of(app).findings[0].advice
    version = 3
    sandbox.advance(days=30)
    assert found(app) == []
    version = 2
    [inserted] = [each for each in report_of(app).findings if each.kind != "removed_patch"]
    assert "`ctx.patched('fee 0')` was false" in inserted.advice


def test_a_result_that_does_not_fit_is_not_quoted_if_its_step_has_the_name_of_a_secret(sandbox, app):
    returns = str

    @app.task
    def order(ctx: Context) -> None:
        ctx.step(Step("api_token", returns=returns), str, "hunter2")
        ctx.wait_for_event("packed")

    order.spawn()
    sandbox.drain()
    returns = int
    assert report_of(app).findings[0].message.endswith("must be int, not str.")
