"""A requeue with `undo=False` resumes a task whose undoing has failed, unless an undo step may have been called."""

from contextlib import suppress

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    Monitor,
    StepFailed,
    TaskFailed,
    process_task,
)
from dura.actions.action import Status, Target
from dura.actions.perform import perform
from dura.actions.requeue import Requeue
from dura.records import Want
from support.scenarios.kinds import both_kinds, task_of
from support.stores.claims import claim


class World:
    """Effects that fail while their service is down, and a typo that keeps a replay from its undo steps."""

    def __init__(self, *down):
        self.done, self.down, self.has_typo = [], set(down), False

    def call(self, name: str) -> None:
        if name in self.down:
            self.has_typo |= name == "ship"
            raise GiveUp(f"{name} is down")
        self.done.append(name)

    def check(self) -> None:
        if self.has_typo:
            raise NameError("typo")

    def mend(self) -> None:
        self.down, self.has_typo = set(), False


def without_undo(handle, **options):
    return Requeue(
        target=Target(task_id=handle.task_id, state=handle.status()), undo=False, allow=("alert",), **options
    )


def undo_failed(sandbox, task, world):
    handle = task.spawn()
    sandbox.advance(hours=1)
    asked = task.definition.app.engine.open_questions(handle.task_id)
    assert "UndoFailed" in (asked[0].question if asked else handle.info().failure_reason["type"])
    world.mend()
    return handle


def assert_refused(app, handle, words, **options):
    before = handle.info()
    outcome = perform(app.engine, without_undo(handle, **options), "ann")
    assert (outcome.status, words in outcome.text) == (Status.REFUSED, True), outcome
    with pytest.raises(ActionRefused, match=words):
        app.engine.requeue_task(handle.task_id, undo=False, **options)
    assert handle.info() == before


def ordering(app, world, kind="ordinary"):
    @task_of(app, kind, attempts=1)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", world.call, "charge")
        world.check()
        ctx.on_failure("refund", world.call, "refund")
        try:
            await ctx.step("ship", world.call, "ship")
        except StepFailed:
            await ctx.step("alert", world.call, "alert")
            raise

    return order


@both_kinds
def test_the_task_retries_the_step_that_has_failed_it_as_planned(sandbox, app, kind):
    world = World("ship")
    handle = undo_failed(sandbox, ordering(app, world, kind), world)
    plan = without_undo(handle).plan(app.engine.database).task
    assert (plan.kept, plan.retried, plan.handlers) == (("charge", "alert"), ("ship",), ("alert",))
    assert perform(app.engine, without_undo(handle), "ann").done
    handle.result()
    assert world.done == ["charge", "alert", "ship"]


@both_kinds
def test_the_resumed_task_still_owes_its_undo_steps(sandbox, app, kind):
    world = World("ship")
    handle = undo_failed(sandbox, ordering(app, world, kind), world)
    app.engine.requeue_task(handle.task_id, undo=False, allow="*")
    handle.cancel()
    sandbox.advance(hours=1)
    assert (handle.status(), world.done) == ("cancelled", ["charge", "alert", "refund"])


@both_kinds
@pytest.mark.parametrize("is_handled", [False, True])
def test_only_a_child_that_has_failed_the_task_returns(sandbox, app, kind, is_handled):
    world = World("ship")

    @app.task
    def pack() -> None:
        world.done.append("child")
        if world.down:
            raise GiveUp("down")

    @task_of(app, kind, attempts=1)
    async def order(ctx: AsyncContext) -> None:
        world.check()
        ctx.on_failure("refund", world.call, "refund")
        try:
            await ctx.gather(await ctx.spawn(pack))
        except TaskFailed:
            if not is_handled:
                world.has_typo = True
                raise
            await ctx.step("ship", world.call, "ship")

    handle = undo_failed(sandbox, order, world)
    planned = [each.task_id for each in without_undo(handle).plan(app.engine.database).changed]
    assert list(perform(app.engine, without_undo(handle), "ann").family) == planned
    assert len(planned) == (not is_handled)
    if not is_handled:
        handle.result()
        assert world.done == ["child", "child"]


def test_a_task_that_had_nothing_to_undo_is_simply_requeued(sandbox, app):
    world = World("charge")
    handle = ordering(app, world).spawn()
    sandbox.drain()
    world.mend()
    assert without_undo(handle).plan(app.engine.database).task.retried == ("charge",)
    assert perform(app.engine, without_undo(handle), "ann").done
    handle.result()
    assert world.done == ["charge", "ship"]


@pytest.mark.parametrize("options", [{"from_step": "charge"}, {"keep_checkpoints": False}])
def test_steps_that_were_not_undone_are_not_repeated(sandbox, app, options):
    world = World("ship")
    assert_refused(app, undo_failed(sandbox, ordering(app, world), world), "would repeat steps", **options)


def test_an_undo_step_that_has_failed_counts_as_called(sandbox, app):
    world = World("refund")

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", world.call, "refund")
        raise GiveUp("no")

    assert_refused(app, undo_failed(sandbox, order, world), "may have been called")


def test_the_step_of_an_exit_that_ran_before_the_failure_counts_as_called(sandbox, app):
    world = World("ship")

    @app.task(attempts=1)
    def order(ctx: Context) -> None:
        world.check()
        ctx.on_failure("refund", world.call, "refund")
        with ctx.on_exit("release", world.call, "release"):
            ctx.step("ship", world.call, "ship")

    handle = undo_failed(sandbox, order, world)
    assert world.done == ["release"]
    assert_refused(app, handle, "may have been called")


@pytest.mark.parametrize("how", ["before it fails", "while it undoes", "at once"])
def test_a_cancelled_task_does_not_resume(sandbox, app, how):
    world = World()

    @app.task(attempts=1, ask_before_undo=False)
    def order(ctx: Context) -> None:
        world.check()
        ctx.step("charge", str)
        ctx.on_failure("refund", world.call, "refund")
        ctx.sleep("rest", 60)

    handle = order.spawn()
    sandbox.drain()
    world.has_typo = True
    if how != "before it fails":
        sandbox.advance(hours=1)
        app.engine.requeue_task(handle.task_id)
    app.engine.cancel_task(handle.task_id, undo=how != "at once")
    sandbox.advance(hours=1)
    assert_refused(app, handle, "it was cancelled")
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        assert not monitor.snapshot(Want(task_id=handle.task_id)).task.can_skip_undo


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_an_undo_step_that_was_interrupted_counts_as_called(engine, clock, how):
    app, world = Dura(engine.db_path), World()
    app.use(engine)

    def refund() -> None:
        world.call("refund")
        world.has_typo = True
        if how == "kill":
            # The lease ends and another worker takes the task, so this one stores nothing more.
            clock.advance(600)
            work()
        raise KeyboardInterrupt

    @app.task(attempts=1, ask_before_undo=False)
    def order(ctx: Context) -> None:
        world.check()
        ctx.step("charge", str)
        ctx.on_failure("refund", refund)
        raise GiveUp("no")

    def work() -> None:
        with suppress(KeyboardInterrupt):
            process_task(engine, handlers=app.handlers(), task=claim(engine))

    handle = order.spawn()
    for _ in range(12):
        if handle.status() != "failed":
            work()
            clock.advance(600)
    assert (world.done, handle.info().failure_reason["type"]) == (["refund"], "UndoFailed")
    assert_refused(app, handle, "may have been called")
