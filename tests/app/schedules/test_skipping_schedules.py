"""Schedules that skip a due time while their last task has not ended."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest

from app.schedules.schedule_rows import problems, row
from dura import Context, Cron, Dura, DurableEngine, Every, GiveUp, InvalidValue, Monitor, RetryAfter
from dura.app.scheduler import Scheduler
from dura.monitor.lists.store.schedules import facts
from dura.records import Want

MINUTELY = Every("1m", overlap="skip")


@pytest.fixture
def seconds():
    """How long the job takes; the last one counts."""
    return [290]


@pytest.fixture
def job(sandbox, app, done, seconds):
    @app.task
    def job(ctx: Context) -> None:
        ctx.step("begin", done.append, f"{ctx.scheduled_for:%H:%M}")
        ctx.sleep("work", seconds[-1])

    sandbox.add(app)
    return job


@pytest.fixture(params=["schedule", "add_schedule"])
def schedule(request, app):
    return getattr(app, request.param)


@pytest.mark.parametrize("when", [MINUTELY, Cron("* * * * *", overlap="skip")], ids=["every", "cron"])
def test_a_long_job_does_not_pile_up_and_its_schedule_shows_why(sandbox, app, job, schedule, done, when):
    schedule("import", when, job)
    sandbox.advance(hours=1)
    assert done == [f"09:{minute:02}" for minute in range(1, 60, 5)]
    found = row(app)
    assert (found.overlap, found.skipped, found.skipped_in_a_row, found.skipped_at) == (
        "skip",
        48,
        4,
        sandbox.now,
    )
    assert facts(found)[-2:] == [
        "skipped 48 due times (4 in a row), most recently 2026-01-01 10:00:00 UTC",
        f"because task {found.recent[0].task_id} is still sleeping",
    ]
    assert problems(app) == []


def test_a_deploy_switches_skipping_on_and_off_and_keeps_the_count(sandbox, app, job, done):
    for when in (Every("1m"), MINUTELY, Every("1m")):
        app.add_schedule("import", when, job)
        assert app.added_schedule("import").when == when
        sandbox.advance(minutes=2)
    assert done == ["09:01", "09:02", "09:05", "09:06"]
    assert (row(app).skipped, row(app).skipped_in_a_row) == (2, 0)


def test_a_task_that_hangs_is_reported_until_it_ends(sandbox, app, job, schedule, seconds, done):
    seconds.append(1e9)
    schedule("import", Every("10m", overlap="skip"), job)
    sandbox.advance(minutes=69)
    assert problems(app) == []
    sandbox.advance(minutes=1)
    assert [kind for kind, _ in problems(app)] == ["schedule_stuck"]
    app.engine.pause_schedule("import")
    assert [kind for kind, _ in problems(app)] == ["schedule_paused"]
    app.engine.resume_schedule("import")
    assert row(app).stuck
    app.engine.cancel_task(row(app).skipped_for.task_id)
    sandbox.drain()
    assert problems(app) == []
    sandbox.advance(minutes=10)
    assert done == ["09:10", "10:20"]


def test_a_job_that_always_takes_hours_is_not_reported(sandbox, app, job, seconds):
    seconds.append(7000)
    app.schedule("import", Every("30m", overlap="skip"), job)
    sandbox.advance(hours=4)
    assert (row(app).skipped_in_a_row, problems(app)) == (3, [])


def test_an_operator_can_run_it_anyway_and_that_task_counts(sandbox, app, job, done):
    app.schedule("import", MINUTELY, job)
    sandbox.advance(minutes=3)
    app.engine.run_schedule("import")
    sandbox.advance(minutes=5)
    assert done == ["09:01", "09:03", "09:08"]


def test_a_task_counts_however_many_an_operator_has_run_since(sandbox, app, job, seconds):
    app.schedule("import", MINUTELY, job)
    sandbox.advance(minutes=2)
    seconds.append(1)
    for _ in range(10):
        app.engine.run_schedule("import")
    sandbox.advance(minutes=1)
    assert row(app).skipped == 2


def test_missed_times_get_one_task_and_the_others_are_skipped(sandbox, app, job, done):
    app.schedule("import", Every("1m", missed="all", overlap="skip"), job)
    sandbox.drain()
    sandbox.now += timedelta(minutes=250)
    sandbox.drain()
    assert (done, row(app).skipped) == (["09:01"], 249)


def test_a_task_counts_while_it_restarts(sandbox, app):
    @app.task
    def rounds(ctx: Context, left: int) -> None:
        ctx.sleep("work", 50)
        if left:
            ctx.restart(left - 1)

    sandbox.add(app)
    app.schedule("rounds", MINUTELY, rounds, 2)
    sandbox.advance(minutes=4)
    assert (len(row(app).recent), row(app).skipped) == (2, 2)


def test_a_task_counts_while_it_undoes_and_so_does_the_one_that_takes_its_place(sandbox, app):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("release", release)
        ctx.step("book", lambda: None)
        raise GiveUp("no")

    def release() -> None:
        if sandbox.now.minute % 3:
            raise RetryAfter(70)

    sandbox.add(app)
    app.schedule("order", MINUTELY, order)
    sandbox.advance(seconds=210)
    (first,) = row(app).recent
    assert (first.state, row(app).skipped) == ("failed", 2)
    app.engine.pause_queue("default")
    other = app.engine.requeue_task(first.task_id, allow="*")
    sandbox.advance(minutes=1)
    assert (row(app).skipped, row(app).skipped_for.task_id) == (3, other.task_id)
    assert other.task_id != first.task_id


def test_a_task_that_cleanup_has_removed_has_ended(sandbox, app, job, seconds, done):
    seconds.append(70)
    app.retention = "5s"
    app.schedule("import", MINUTELY, job)
    sandbox.advance(seconds=170)
    assert row(app).skipped_for.state is None
    sandbox.advance(seconds=10)
    assert done == ["09:01", "09:03"]


def test_pools_agree_also_if_one_has_older_code(path, clock):
    def pool(when):
        app = Dura(path)
        app.use(engine)
        app.schedule("import", when, app.task(name="job")(lambda: None))
        return Scheduler(engine, "shop", app.schedules)

    def serve(scheduler):
        with closing(engine):
            scheduler.spawn_due()

    with closing(DurableEngine(path, clock=clock)) as engine, ThreadPoolExecutor(3) as threads:
        pools = [pool(when) for when in (Every("1m"), MINUTELY, MINUTELY)]
        for _ in range(10):
            clock.advance(60)
            list(threads.map(serve, pools))
        with Monitor(path) as monitor:
            (found,) = monitor.snapshot(Want(schedules=True)).schedules
    assert (len(found.recent), found.skipped) == (1, 9)


@pytest.mark.parametrize(
    "make", [lambda: Every(1, overlap=False), lambda: Cron("@daily", overlap="never")], ids=["every", "cron"]
)
def test_another_value_is_refused(make):
    with pytest.raises(InvalidValue, match="overlap must be 'wait', 'allow' or 'skip'"):
        make()
