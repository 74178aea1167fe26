"""`ctx.patched` gives new code to new work only."""

import asyncio
import threading

import pytest

from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, RetryAfter, Step, StepFailed, TaskFailed
from dura.store.claim_state.held_claim import current
from dura.workers.background import slow_task_report
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.pools import hurry
from support.stores.stores import rows


@both_kinds
def test_a_step_that_is_added_to_a_loop_runs_from_the_next_round_on(sandbox, app, done, kind):
    deployed = False

    @task_of(app, kind)
    async def subscription(ctx: AsyncContext) -> None:
        for month in range(1, 6):
            if deployed and ctx.patched(f"fee {month}"):
                await ctx.step(f"fee {month}", done.append, f"fee {month}")
            await ctx.step(f"bill {month}", done.append, f"bill {month}")
            await ctx.sleep(f"month {month}", "30d")

    subscription.spawn()
    sandbox.advance(days=70)
    deployed = True
    sandbox.advance(days=100)
    assert done == ["bill 1", "bill 2", "bill 3", "fee 4", "bill 4", "fee 5", "bill 5"]


@both_kinds
@pytest.mark.parametrize("stands_at", ["a wait", "a retry", "a pause"])
def test_it_is_false_before_the_call_at_which_the_task_stands_and_true_after_it(
    sandbox, app, kind, stands_at
):
    deployed = False

    def flaky() -> None:
        if not deployed:
            raise OSError if stands_at == "a retry" else RetryAfter(1)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        before = deployed and ctx.patched("before")
        await (ctx.sleep("nap", 1) if stands_at == "a wait" else ctx.step("flaky", flaky))
        after = ctx.patched("after")
        await ctx.sleep("replay", 1)
        return [before, after]

    old = job.spawn()
    sandbox.drain()
    deployed, new = True, job.spawn()
    sandbox.advance(seconds=10)
    assert (old.result(), new.result()) == ([False, True], [True, True])


@both_kinds
@pytest.mark.parametrize("removed", ["finished", "retrying"])
def test_a_removed_step_does_not_keep_it_false(sandbox, app, kind, removed):
    version = 1

    def step() -> None:
        if removed == "retrying":
            raise OSError

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        if version == 1:
            await ctx.step("old", step)
        passed = version == 3 and ctx.patched("passed")
        await ctx.wait_for_event("go")
        return [passed, ctx.patched("new")]

    handle = job.spawn()
    sandbox.drain()
    version = 2
    sandbox.advance(seconds=10)
    version = 3
    app.emit("go")
    assert handle.result() == [False, True]


def test_each_branch_of_an_async_function_has_its_own_answer(sandbox, app):
    deployed = False

    @app.task
    async def job(ctx: AsyncContext) -> list[bool]:
        async def quick() -> bool:
            await ctx.step("one", int)
            passed = deployed and ctx.patched("quick")
            await ctx.step("two", int)
            return passed

        async def slow(event: str) -> bool:
            await ctx.wait_for_event(event)
            return ctx.patched(event)

        return list(await asyncio.gather(quick(), slow("a"), slow("b")))

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    app.emit("a")
    app.emit("b")
    assert handle.result() == [False, True, True]


def test_it_is_false_inside_a_block_that_the_task_has_left(sandbox, app):
    deployed = False

    @app.task
    def job(ctx: Context) -> bool:
        with ctx.on_exit("stop", int):
            inside = deployed and ctx.patched("inside")
        if not deployed:
            raise RetryAfter(1)
        return inside

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    sandbox.advance(seconds=1)
    assert handle.result() is False


@both_kinds
def test_a_task_is_undone_on_the_way_that_it_has_taken(sandbox, app, done, kind):
    deployed = False

    @task_of(app, kind)
    async def job(ctx: AsyncContext, age: str) -> None:
        bank = "new" if deployed and ctx.patched("bank") else "old"
        await ctx.step(f"charge {bank}", int)
        ctx.on_failure(f"refund {bank}", done.append, (age, bank))
        await ctx.wait_for_event("never")

    old = job.spawn("old")
    sandbox.drain()
    deployed, new = True, job.spawn("new")
    sandbox.drain()
    for handle in (old, new):
        handle.cancel()
        sandbox.drain()
    assert done == [("old", "old"), ("new", "new")]


@both_kinds
def test_it_is_false_before_an_undo_step_that_a_drained_task_has_registered(path, done, kind):
    app, deployed = Dura(path), False

    def charge() -> None:
        done.append("charge")
        wait_until(current.get().pool.is_stopping)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        await ctx.step("charge", charge)
        before = deployed and ctx.patched("before")
        ctx.on_failure("refund", int)
        after = deployed and ctx.patched("after")
        await ctx.step("ship", int)
        return [before, after]

    handle = job.spawn()
    with app.workers(1, grace=60):
        wait_until(lambda: done)
    deployed = True
    with app.workers(1):
        assert handle.result(60) == [False, True]


@both_kinds
def test_the_answer_outlives_a_requeue_and_not_a_restart(sandbox, app, done, kind):
    version = 1

    def check() -> None:
        if version == 2:
            raise GiveUp("not yet")

    @task_of(app, kind)
    async def job(ctx: AsyncContext, last: bool = False) -> None:
        answer = version > 1 and ctx.patched("change")
        await ctx.sleep("nap", 1)
        await ctx.step("check", check)
        await ctx.step("note", done.append, answer)
        if not last:
            await ctx.restart(True)

    handle = job.spawn()
    sandbox.drain()
    version = 2
    sandbox.advance(seconds=1)
    version = 3
    app.engine.requeue_task(handle.task_id)
    sandbox.advance(seconds=1)
    assert done == [False, True]


@both_kinds
def test_a_call_inside_a_step_fails_the_task_and_says_why(app, kind):
    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.patched("fee")
        await ctx.step("fee", int)  # A step may have the name of a patch.
        await ctx.step("other", ctx.patched, "fee")

    with pytest.raises(TaskFailed, match="inside another step"):
        job.spawn().result()


@both_kinds
def test_a_patch_that_is_asked_again_gives_the_same_answer(sandbox, app, kind):
    deployed = False

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        answers = [deployed and ctx.patched("points")]
        await ctx.sleep("nap", 1)
        answers.append(ctx.patched("points"))
        await ctx.sleep("replay", 1)
        await ctx.step("note", int)
        return [*answers, ctx.patched("points"), ctx.patched("other")]

    old = job.spawn()
    sandbox.drain()
    deployed, new = True, job.spawn()
    sandbox.advance(seconds=2)
    assert (old.result(), new.result()) == ([False, False, False, True], [True] * 4)


def test_scopes_have_their_own_patches_and_a_checked_replay_gets_the_same_answers(sandbox, app):
    @app.task
    def job(ctx: Context) -> list[bool]:
        return [ctx.scope(item).patched("fee") and ctx.step(item, bool, item) for item in "ab"]

    assert sandbox.check_replay(job).result() == [True, True]


@both_kinds
@pytest.mark.parametrize(("how", "answer"), [({}, False), ({"keep_checkpoints": False}, True)])
def test_a_requeued_task_stands_at_its_failed_step_unless_it_begins_anew(app, kind, how, answer):
    deployed = False

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> bool:
        passed = deployed and ctx.patched("fee")
        await ctx.step(Step("book", attempts=1), int, "1" if deployed else "no number")
        return passed

    handle = job.spawn()
    with pytest.raises(TaskFailed):
        handle.result()
    deployed = True
    app.engine.requeue_task(handle.task_id, **how)
    assert handle.result() is answer


def test_a_write_between_steps_shows_that_the_task_has_passed(sandbox, app):
    deployed = False

    @app.task
    def job(ctx: Context) -> bool:
        passed = deployed and ctx.patched("sale")
        app.emit("sold")
        if not deployed:
            raise OSError
        return passed

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    sandbox.advance(seconds=1)
    assert handle.result() is False


def test_the_end_of_an_old_wait_is_no_new_step_for_a_branch_that_is_behind(sandbox, app):
    deployed = False

    @app.task
    async def job(ctx: AsyncContext) -> bool:
        napped = asyncio.Event()

        async def nap() -> None:
            await ctx.sleep("nap", 1)
            napped.set()

        async def behind() -> bool:
            passed = deployed and await napped.wait() and ctx.patched("late")
            await ctx.sleep("long", 5)
            return passed

        return (await asyncio.gather(nap(), behind()))[1]

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    sandbox.advance(seconds=5)
    assert handle.result() is False


def test_a_new_task_that_is_cancelled_cleans_up_with_the_new_code(sandbox, app):
    @app.task
    def job(ctx: Context) -> None:
        ctx.on_failure("undo", int)
        try:
            ctx.wait_for_event("never")
        finally:
            app.emit("new" if ctx.patched("release") else "old")

    handle = job.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (app.emit("new"), app.emit("old")) == (False, True)


@both_kinds
@pytest.mark.parametrize("passed", ["a step", "a write"])
def test_an_inserted_step_makes_it_true_only_until_the_next_stored_outcome(sandbox, app, kind, passed):
    deployed = False

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        if deployed:
            await ctx.step("inserted", int)
        if passed == "a step":
            await ctx.step("welcome", int)
        else:
            app.emit("welcome")
        before = deployed and ctx.patched("before")
        await ctx.step("bill", int)
        if not deployed:
            raise RetryAfter(1)
        return [before, ctx.patched("after")]

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    sandbox.advance(seconds=1)
    assert handle.result() == [False, True]


@both_kinds
@pytest.mark.parametrize("requeues", [1, 2])
@pytest.mark.parametrize(("how", "answer"), [({}, False), ({"keep_checkpoints": False}, True)])
def test_a_cancelled_wait_is_the_place_of_its_task_until_a_restart(sandbox, app, kind, requeues, how, answer):
    deployed, answers = False, []

    @task_of(app, kind)
    async def job(ctx: AsyncContext, last: bool = False) -> None:
        before = deployed and ctx.patched("before")
        if not last:
            await ctx.wait_for_event("paid")
        await ctx.step("note", answers.append, [before, ctx.patched("after")])
        if not last:
            await ctx.restart(True)

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    for _ in range(requeues):
        app.engine.cancel_task(handle.task_id, undo=False)
        app.engine.requeue_task(handle.task_id, **how)
    app.emit("paid")
    sandbox.drain()
    assert answers == [[answer, True], [True, True]]


@both_kinds
@pytest.mark.parametrize("is_requeued", [False, True])
def test_a_step_in_progress_is_the_place_of_its_task(engine, path, monkeypatch, clock, kind, is_requeued):
    hurry(monkeypatch)
    monkeypatch.setattr(slow_task_report, "_SLOW_SECONDS", 0)
    old, new, release = Dura(path), Dura(path), threading.Event()
    old.use(engine)
    new.use(engine)

    def charge() -> None:
        claim = current.get()
        release.wait(60)
        claim.ended = True  # It writes nothing more, as if its worker had been killed.
        raise OSError

    @task_of(old, kind, name="order")
    async def before(ctx: AsyncContext) -> None:
        await ctx.step("charge", charge)

    @task_of(new, kind, name="order")
    async def after(ctx: AsyncContext) -> list[bool]:
        passed = ctx.patched("before")
        await ctx.step(Step("pay", was="charge"), int)
        return [passed, ctx.patched("after")]

    task_id = before.spawn().task_id
    with old.workers(1):
        try:
            wait_until(lambda: rows(path, "SELECT 1 FROM runs WHERE activity IS NOT NULL"))
            # A killed process does not record that its step has ended, but a look that is under way would.
            monkeypatch.setattr(slow_task_report, "note_activity", lambda *_: None)
            if is_requeued:
                engine.cancel_task(task_id, undo=False)
        finally:
            release.set()
    clock.advance(3600)
    if is_requeued:
        engine.requeue_task(task_id)
    with new.workers(1):
        wait_until(lambda: clock.advance(10) or after.handle(task_id).status() == "completed")
    assert after.handle(task_id).result() == [False, True]


@both_kinds
@pytest.mark.parametrize("call", ["step", "child", "event"])
@pytest.mark.parametrize("follows", ["handler", "work"])
def test_a_requeued_call_is_new_unless_work_outside_its_handler_follows(sandbox, app, kind, call, follows):
    deployed = False

    @app.task
    def child() -> None:
        if not deployed:
            raise GiveUp("no")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[bool]:
        failure = None
        try:
            if call == "step":
                await ctx.step(Step("book", attempts=1), int, "1" if deployed else "no number")
            elif call == "child":
                booking = await ctx.spawn(child)
                await booking.aresult() if kind == "async" else booking.result()
            else:
                await ctx.wait_for_event("booked", timeout=1)
        except (StepFailed, TaskFailed, EventTimeout) as error:
            app.emit("alert")
            failure = error
            if follows == "handler":
                raise
        passed = deployed and ctx.patched("between")
        app.emit("work")
        if failure:
            raise failure
        return [passed, ctx.patched("after")]

    handle = job.spawn()
    sandbox.advance("1h")
    deployed = True
    app.emit("booked")
    for (task_id,) in rows(app.engine.db_path, "SELECT task_id FROM tasks WHERE state = 'failed'"):
        app.engine.requeue_task(task_id, allow="*")
    sandbox.drain()
    assert handle.result() == [follows == "handler", True]


@both_kinds
def test_it_is_false_in_the_handler_of_a_requeued_step_that_fails_again(sandbox, app, done, kind):
    deployed = False

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        try:
            await ctx.step(Step("ship", attempts=1), int, "no number")
        except StepFailed:
            way = "page" if deployed and ctx.patched("pager") else "mail"
            await ctx.step(way, done.append, way)
            raise

    handle = job.spawn()
    sandbox.drain()
    deployed = True
    app.engine.requeue_task(handle.task_id, allow="*")
    sandbox.drain()
    assert done == ["mail"]


@both_kinds
def test_work_stays_the_place_inside_another_handler_and_after_two_requeues(sandbox, app, done, kind):
    version = 1

    def pay(name: str) -> None:
        if name == "ann" and version < 3:
            raise GiveUp("refused")
        done.append(name)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        failures = []
        try:
            await ctx.step(Step("pay all", attempts=1), int, "no number")
        except StepFailed:
            for name in ("ann", "bob"):
                try:
                    bank = "new" if version == 3 and ctx.patched(name) else "old"
                    await ctx.step(f"{bank} {name}", pay, name)
                except StepFailed as failure:
                    failures.append(failure)
        if failures:
            raise failures[0]

    handle = job.spawn()
    sandbox.drain()
    for _ in range(2):
        version += 1
        app.engine.requeue_task(handle.task_id, allow="*")
        sandbox.drain()
    assert (handle.status(), done) == ("completed", ["bob", "ann"])
