"""A requeue keeps the ends of a task's delay and sleeps. Backoffs and timeouts begin anew."""

import asyncio
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from dura import AsyncContext, Context, Debounce, Dura, EventTimeout, GiveUp, Limit, RetryAfter
from dura.base.clock import from_text
from dura.store.waits.saved_sleeps import resumes_at
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.borrowed

DAY = timedelta(days=1)


class Calendar:
    """The days, from the beginning of the test, on which its tasks have had an effect."""

    def __init__(self, app: Dura, sandbox: Sandbox) -> None:
        self.days: list[float] = []
        self._app, self._sandbox, self._began = app, sandbox, sandbox.now

    def mark(self) -> None:
        self.days.append((self._sandbox.now - self._began) / DAY)

    def planned(self, task_id: str, *, anew: bool = False) -> float | None:
        """The day on which the task would first do something after a requeue."""
        database = self._app.engine.database
        at = database.read(partial(resumes_at, task_ids=[task_id], now=database.now(), anew=anew)).get(
            task_id
        )
        return None if at is None else (from_text(at) - self._began) / DAY

    def in_the_end(self) -> list[float]:
        self._sandbox.advance(days=100)
        return self.days


@pytest.fixture
def calendar(app: Dura, sandbox: Sandbox) -> Calendar:
    return Calendar(app, sandbox)


@pytest.fixture
def delete(app: Dura, calendar: Calendar) -> Any:
    @app.task
    def delete() -> None:
        calendar.mark()

    return delete


def trial_of(app: Dura, calendar: Calendar, kind: str = "ordinary") -> Any:
    @task_of(app, kind)
    async def trial(ctx: AsyncContext) -> None:
        await ctx.step("welcome", int)
        await ctx.sleep("free month", "30d")
        await ctx.step("bill", calendar.mark)

    return trial


def sql(app: Dura, statement: str) -> list[Any]:
    return app.engine.database.write(lambda tx: tx.execute(statement).fetchall())


# --- delays -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("keep_checkpoints", [True, False])
def test_a_delay_keeps_its_end_through_two_requeues(
    app: Dura, sandbox: Sandbox, calendar: Calendar, delete: Any, keep_checkpoints: bool
) -> None:
    handle = delete.options(delay="30d").spawn()
    for _ in range(2):
        handle.cancel()
        sandbox.advance(days=5)
        assert calendar.planned(handle.task_id, anew=not keep_checkpoints) == 30
        app.engine.requeue_task(handle.task_id, keep_checkpoints=keep_checkpoints)
        assert sql(app, "SELECT sleep_cause FROM runs WHERE state = 'sleeping'") == [("delay",)]
    assert calendar.in_the_end() == [30]


def test_a_task_whose_delay_has_passed_is_due_at_once(
    app: Dura, sandbox: Sandbox, calendar: Calendar, delete: Any
) -> None:
    handle = delete.options(delay="30d").spawn()
    handle.cancel()
    sandbox.advance(days=40)
    assert calendar.planned(handle.task_id) is None
    app.engine.requeue_task(handle.task_id)
    assert handle.status() == "pending"


def test_a_kept_delay_can_be_cut_short_for_good(app: Dura, calendar: Calendar, delete: Any) -> None:
    handle = delete.options(delay="30d").spawn()
    for action in ("cancel", "requeue", "wake", "cancel", "requeue"):
        getattr(app.engine, f"{action}_task")(handle.task_id)
    assert calendar.in_the_end() == [0]


def test_a_delay_that_outlasts_the_deadline_keeps_its_own_end(
    app: Dura, sandbox: Sandbox, calendar: Calendar, delete: Any
) -> None:
    handle = delete.options(delay="30d", deadline="1d").spawn()
    sandbox.advance(days=2)
    assert handle.status() == "failed"
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [30]


def test_a_debounced_task_keeps_the_start_that_its_last_spawn_gave_it(
    app: Dura, sandbox: Sandbox, calendar: Calendar
) -> None:
    @app.task(debounce=Debounce("build", "3d", at_most="20d"))
    def build() -> None:
        calendar.mark()

    handle = build.spawn()
    sandbox.advance(days=2)
    build.spawn()
    handle.cancel()
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [5]


def test_a_wait_for_a_slot_is_no_delay(app: Dura, calendar: Calendar) -> None:
    @app.task(limit=Limit("one"))
    def job() -> None: ...

    handles = [job.spawn(), job.spawn(), job.options(deadline="9d").spawn()]
    for handle in reversed(handles):
        handle.cancel()
    assert [calendar.planned(each.task_id) for each in handles] == [None] * 3


def test_children_that_come_back_keep_their_delays_and_sleeps(
    app: Dura, sandbox: Sandbox, calendar: Calendar, delete: Any
) -> None:
    trial = trial_of(app, calendar)

    @app.task
    def parent(ctx: Context) -> None:
        ctx.gather(delete.options(delay="20d").spawn(), trial.spawn())

    handle = parent.spawn()
    sandbox.advance(days=10)
    handle.cancel()
    sandbox.advance(days=1)
    app.engine.requeue_children(handle.task_id)
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [20, 30]
    assert handle.status() == "completed"


# --- sleeps -----------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("undo", [True, False])
def test_a_sleep_keeps_its_end_however_often_its_task_is_requeued(
    app: Dura, sandbox: Sandbox, calendar: Calendar, kind: str, undo: bool
) -> None:
    handle = trial_of(app, calendar, kind).spawn()
    for days in (9, 9, None):  # The last cancellation comes before any worker.
        if days is not None:
            sandbox.advance(days=days)
        app.engine.cancel_task(handle.task_id, undo=undo)
        sandbox.advance(days=1)
        assert calendar.planned(handle.task_id) == 30
        app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [30]


@both_kinds
def test_a_sleep_that_ended_during_the_pause_is_over(
    app: Dura, sandbox: Sandbox, calendar: Calendar, kind: str
) -> None:
    handle = trial_of(app, calendar, kind).spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.advance(days=40)
    assert calendar.planned(handle.task_id) is None
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [40]


@pytest.mark.parametrize("how", [{"keep_checkpoints": False}, {"from_step": "welcome"}], ids=str)
def test_a_task_that_repeats_steps_sleeps_anew(
    app: Dura, sandbox: Sandbox, calendar: Calendar, how: dict[str, Any]
) -> None:
    handle = trial_of(app, calendar).spawn()
    sandbox.advance(days=10)
    app.engine.cancel_task(handle.task_id, undo=False)
    assert calendar.planned(handle.task_id, anew=True) is None
    app.engine.requeue_task(handle.task_id, **how)
    assert calendar.in_the_end() == [40]


def test_the_successor_of_an_undone_task_sleeps_anew(app: Dura, sandbox: Sandbox, calendar: Calendar) -> None:
    @app.task
    def trial(ctx: Context) -> None:
        ctx.on_failure("close", int)
        ctx.sleep("free month", "30d")
        ctx.step("bill", calendar.mark)

    handle = trial.spawn()
    sandbox.advance(days=10)
    handle.cancel()
    sandbox.drain()
    assert calendar.planned(handle.task_id) is None
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [40]


def test_the_next_round_of_a_task_has_a_sleep_of_its_own(
    app: Dura, sandbox: Sandbox, calendar: Calendar
) -> None:
    @app.task
    def monthly(ctx: Context) -> None:
        ctx.sleep("month", "30d")
        ctx.step("bill", calendar.mark)
        ctx.restart()

    handle = monthly.spawn()
    sandbox.advance(days=10)
    app.engine.cancel_task(handle.task_id, undo=False)
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [30, 60, 90]


@pytest.mark.parametrize("together", ["gather", "TaskGroup"])
def test_a_sleep_keeps_its_end_if_a_step_fails_beside_it(
    app: Dura, sandbox: Sandbox, calendar: Calendar, together: str
) -> None:
    broken = [True]

    def remind() -> None:
        if broken:
            raise GiveUp("the mail server is gone")

    @app.task
    async def trial(ctx: AsyncContext) -> None:
        async def reminder() -> None:
            await ctx.sleep("ten days", "10d")
            await ctx.step("remind", remind)

        if together == "gather":
            await asyncio.gather(ctx.sleep("free month", "30d"), reminder())
        else:
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.sleep("free month", "30d"))
                group.create_task(reminder())
        await ctx.step("bill", calendar.mark)

    handle = trial.spawn()
    for _ in range(2):
        sandbox.advance(days=11)
        assert handle.status() == "failed"
        assert calendar.planned(handle.task_id) is None
        app.engine.requeue_task(handle.task_id)
    broken.clear()
    assert calendar.in_the_end() == [30]


@pytest.mark.parametrize("undo", [True, False])
def test_a_sleep_keeps_its_end_if_its_task_is_cancelled_in_a_step_beside_it(
    app: Dura, sandbox: Sandbox, calendar: Calendar, undo: bool
) -> None:
    cancellations = [lambda: app.engine.cancel_task(handle.task_id, undo=undo)]

    def remind() -> None:
        if cancellations:
            cancellations.pop()()

    @app.task
    async def trial(ctx: AsyncContext) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.sleep("free month", "30d"))
            await ctx.sleep("ten days", "10d")
            await ctx.step("remind", remind)
        await ctx.step("bill", calendar.mark)

    handle = trial.spawn()
    sandbox.advance(days=11)
    assert (handle.status(), calendar.planned(handle.task_id)) == ("cancelled", None)
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [30]


def test_a_task_begins_with_the_first_of_its_parallel_sleeps(
    app: Dura, sandbox: Sandbox, calendar: Calendar
) -> None:
    @app.task
    async def trial(ctx: AsyncContext) -> None:
        async def after(days: int) -> None:
            await ctx.sleep(f"{days} days", f"{days}d")
            await ctx.step(f"mail {days}", calendar.mark)

        await asyncio.gather(after(30), after(20))

    handle = trial.spawn()
    sandbox.advance(days=10)
    handle.cancel()
    sandbox.drain()
    assert calendar.planned(handle.task_id) == 20
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [20, 30]


# --- what begins anew -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("what", "day"), [("timeout", 40), ("timer", 40), ("backoff", 10)])
def test_timeouts_begin_anew_and_backoffs_end(
    app: Dura, sandbox: Sandbox, calendar: Calendar, what: str, day: int
) -> None:
    pauses = [RetryAfter("30d")]

    def call() -> None:
        if pauses:
            raise pauses.pop()

    @app.task
    async def job(ctx: AsyncContext) -> None:
        try:
            if what == "backoff":
                await ctx.step("call", call)
            elif what == "timeout":
                await ctx.wait_for_event("never", timeout="30d")
            else:
                await asyncio.wait_for(ctx.sleep("long", "90d"), 30 * 86_400)
        except EventTimeout, TimeoutError:
            pass
        await ctx.step("mark", calendar.mark)

    handle = job.spawn()
    sandbox.advance(days=10)
    app.engine.cancel_task(handle.task_id, undo=False)
    assert calendar.planned(handle.task_id) is None
    app.engine.requeue_task(handle.task_id)
    assert calendar.in_the_end() == [pytest.approx(day, abs=0.1)]


@pytest.mark.parametrize("cancelled", ["before", "after"])
def test_what_a_clock_that_ran_ahead_has_set_begins_anew(
    app: Dura, sandbox: Sandbox, calendar: Calendar, delete: Any, cancelled: str
) -> None:
    sandbox.now += 3650 * DAY
    handles = [delete.options(delay="20d").spawn(), trial_of(app, calendar).spawn()]
    sandbox.drain()
    for handle in handles if cancelled == "before" else ():
        app.engine.cancel_task(handle.task_id, undo=False)
    sandbox.now -= 3650 * DAY
    for _ in range(2):
        for handle in handles:
            app.engine.cancel_task(handle.task_id, undo=False)
            app.engine.requeue_task(handle.task_id)
        sandbox.advance(days=1)
    assert calendar.in_the_end() == [20, 30]
