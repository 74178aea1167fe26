"""What `check_deploy` says of a task that is in a step, or was in one when it lost its worker."""

import asyncio
import threading
from contextlib import contextmanager

import pytest

from dura import AsyncContext, Context, Dura, RetryStrategy, Step
from dura.store.claim_state.held_claim import current
from dura.testing import UnsafeDeploy, check_deploy
from dura.workers.background import slow_task_report
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.pools import hurry
from support.stores.stores import rows


@pytest.fixture
def executing(engine, path, monkeypatch):
    """Holds a task of the old code in the steps that are named, once its pool has recorded them."""
    hurry(monkeypatch)
    monkeypatch.setattr(slow_task_report, "_SLOW_SECONDS", 0)

    @contextmanager
    def executing(kind, calls, *names):
        old, release = Dura(path), threading.Event()
        old.use(engine)
        handle = program(old, kind, calls, lambda name: name in names and release.wait(60)).spawn()
        with old.workers(1):
            try:
                wait_until(lambda: all(is_recorded(path, name) for name in names))
                yield handle
            finally:
                release.set()

    return executing


def is_recorded(path, step):
    return any(f'"name": "{step}"' in (text or "") for (text,) in rows(path, "SELECT activity FROM runs"))


def program(app, kind, calls, effect):
    """`a<b` is a step with `was`, `a+b` two steps at once, and `if:a` a step whose result is needed."""

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> None:
        for call in calls.split():
            what, _, name = call.rpartition(":")
            name, _, was = name.partition("<")
            if "+" in name:
                await asyncio.gather(*(ctx.step(each, effect, each) for each in name.split("+")))
            elif what == "poll":
                await ctx.poll(name, lambda name=name: effect(name), every=60)
            elif what == "exit" and kind == "async":
                async with ctx.on_exit(name, effect, name):
                    pass
            elif what == "if":
                bool(await ctx.step(name, effect, name))
            elif what == "write":
                app.engine.set_state(namespace="shop", key="seen", value=1)
            elif what == "sum":  # No guess gets past this.
                10 ** await ctx.step(Step(name, was=was or None), effect, name)
            else:
                await ctx.step(Step(name, was=was or None, once=what == "once"), effect, name)

    return order


def found(path, kind, calls, **options):
    new = Dura(path)
    program(new, kind, calls, lambda name: pytest.fail(f"{name} was called"))
    try:
        report = check_deploy(new, **options)
    except UnsafeDeploy as error:
        report = error.report
    assert report.replayed == 1
    return [(each.judgement, each.kind, each.step, each.recorded) for each in report.findings]


RENAMED = [("undecided", "renamed", "pay", "charge")]

CHANGES = {
    "reserve charge ship": [],
    "reserve pay<charge ship": [],
    "reserve weigh charge ship": [],
    "reserve if:weigh charge ship": [],
    "reserve sum:weigh charge ship": [("undecided", "renamed", "weigh", "charge")],
    "reserve charge send": [],
    "reserve": [],
    "reserve pay ship": RENAMED,
    "reserve if:pay ship": RENAMED,
    "reserve sum:pay ship": RENAMED,
    "reserve sum:charge ship": [],
    "reserve sum:pay<charge ship": [],
    "reserve write: pay ship": [("undecided", "writes", None, None)],
    "hold charge ship": [("unsafe", "renamed", "hold", "reserve")],
}


@both_kinds
@pytest.mark.parametrize("is_lost", [False, True])
def test_renaming_the_step_that_a_task_has_begun_is_not_safe(executing, engine, path, kind, is_lost):
    with executing(kind, "reserve charge ship", "charge") as handle:
        if is_lost:
            engine.pause_queue("default")
            engine.release_task(handle.task_id)
        assert {calls: found(path, kind, calls) for calls in CHANGES} == CHANGES
        assert found(path, kind, "reserve pay ship", allow="pay") == [("allowed", "renamed", "pay", "charge")]
        assert found(path, kind, "reserve sum:weigh pay", allow="weigh") == [
            ("undecided", "needs_result", "weigh", None)
        ]
        assert RENAMED[0] in found(path, kind, "weigh reserve if:pay ship", allow="weigh")


@pytest.mark.parametrize("what", ["once", "poll", "exit", "if"])
def test_other_kinds_of_steps_are_reported_once_and_only_if_renamed(executing, path, what):
    with executing("async", f"reserve {what}:charge ship", "charge"):
        assert found(path, "async", f"reserve {what}:charge ship") == []
        assert found(path, "async", f"reserve {what}:pay ship").count(RENAMED[0]) == 1


@both_kinds
def test_a_begun_step_is_known_by_the_name_that_its_key_was_made_from(executing, path, kind):
    with executing(kind, "pay<charge", "pay"):
        for calls in ("pay<charge", "charge", "bill<charge"):
            assert found(path, kind, calls) == []
        assert found(path, kind, "pay") == RENAMED
        assert found(path, kind, "bill<pay") == [("undecided", "renamed", "bill", "charge")]


def test_a_step_that_follows_one_begun_step_is_not_taken_for_another(executing, path):
    with executing("async", "a+b", "a", "b"):
        assert found(path, "ordinary", "a if:ship b") == []
        assert found(path, "ordinary", "a sum:ship b") == []


def test_a_step_is_not_taken_for_the_new_name_of_one_that_ran_beside_it(executing, path):
    with executing("async", "change+charge ship", "change", "charge"):
        assert found(path, "async", "change+charge ship") == []
        assert found(path, "async", "change+pay ship") == RENAMED


@pytest.mark.usefixtures("executing")
def test_the_record_of_a_step_from_before_a_restart_does_not_count(engine, path):
    app = Dura(path)
    app.use(engine)

    def bill():
        wait_until(lambda: is_recorded(path, "bill 1"))
        engine.pause_queue("default")

    @app.task
    def subscription(ctx: Context, month: int) -> None:
        ctx.step(f"bill {month}", bill)
        ctx.restart(month + 1)

    handle = subscription.spawn(1)
    with app.workers(1):
        wait_until(lambda: handle.info().params == {"month": 2})
    report = check_deploy(app)
    assert (report.replayed, report.findings) == (1, ())


@both_kinds
@pytest.mark.parametrize("failures", [0, 1])
def test_a_step_inserted_before_the_last_emit_of_a_drained_task_is_reported(path, done, kind, failures):
    app, deployed = Dura(path), False

    def charge() -> None:
        done.append("charge")
        if len(done) <= failures:
            raise OSError
        wait_until(current.get().pool.is_stopping)

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step(Step("charge", retry=RetryStrategy(kind="fixed", base_seconds=0)), charge)
        if deployed:
            await ctx.step("fee", int)
        app.emit("paid")
        await ctx.step("ship", int)

    order.spawn()
    with app.workers(1, grace=60):
        wait_until(lambda: len(done) > failures)
    assert check_deploy(app).findings == ()
    deployed = True
    with pytest.raises(UnsafeDeploy) as raised:
        check_deploy(app)
    assert [(each.kind, each.step) for each in raised.value.report.findings] == [("inserted", "fee")]
