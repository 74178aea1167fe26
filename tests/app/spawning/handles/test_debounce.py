"""One task for a burst of spawns."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from dura import Context, Debounce, InvalidValue, Limit, Rate, RetryAfter, TaskFailed
from dura.records import Want
from support.stores.pools import seen


@pytest.fixture
def build(app, done):
    @app.task(debounce=Debounce("build:{repo}", 30, at_most=100))
    def build(repo: str, commit: int) -> int:
        done.append((repo, commit))
        return commit

    return build


def test_a_burst_runs_once_with_its_last_arguments_when_it_has_been_quiet(sandbox, build, done):
    handles = []
    for commit in range(3):
        handles.append(build.options(meta={"commit": str(commit)}).spawn("a", commit))
        sandbox.advance(seconds=20)
    build.spawn("b", 9)
    sandbox.advance(seconds=9)
    assert done == []
    sandbox.advance(seconds=1)
    assert done == [("a", 2)]
    assert [(each.created, each.result()) for each in handles] == [(True, 2), (False, 2), (False, 2)]
    assert handles[0].info().meta == {"commit": "2"}


@pytest.mark.parametrize(("at_most", "first"), [(100, 4), (None, 14)])
def test_spawns_that_never_pause_run_after_the_longest_delay(sandbox, app, done, at_most, first):
    @app.task(debounce=Debounce("all", 30, at_most=at_most))
    def build(commit: int) -> None:
        done.append(commit)

    for commit in range(16):
        build.spawn(commit)
        sandbox.advance(seconds=20)
    sandbox.advance(seconds=30)
    assert (done[0], done[-1]) == (first, 15)


def test_spawns_during_the_run_make_one_more_task_which_a_limit_keeps_waiting(sandbox, app, done):
    @app.task(debounce=Debounce("build", 10), limit=Limit("build"))
    def build(ctx: Context, commit: int) -> None:
        ctx.sleep("compile", 100)
        done.append(commit)

    for commit in range(4):
        build.spawn(commit)
        sandbox.advance(seconds=20)
    sandbox.advance(seconds=300)
    assert done == [0, 3]


def test_a_task_that_waits_for_its_rate_still_takes_later_arguments(sandbox, app, done):
    @app.task(debounce=Debounce("build", 1), rate=Rate("ci", 1, per=100))
    def build(commit: int) -> None:
        done.append(commit)

    for commit in range(4):
        build.spawn(commit)
        sandbox.advance(seconds=10)
    sandbox.advance(seconds=300)
    assert done == [0, 3]


def test_a_spawn_never_joins_a_task_that_waits_for_another_attempt_or_was_cancelled(sandbox, app, done):
    @app.task(debounce=Debounce("build", 10), attempts=2)
    def build(commit: int) -> None:
        done.append(commit)
        if done == [0]:
            raise ConnectionError

    build.spawn(0)
    sandbox.advance(seconds=10)
    build.spawn(1).cancel()
    assert build.spawn(2).created
    sandbox.advance(seconds=10)
    assert done == [0, 0, 2]


def test_a_spawn_never_joins_a_task_that_has_begun_and_waits_for_its_rate_again(sandbox, app, done):
    @app.task(debounce=Debounce("build", 1), rate=Rate("ci", 1, per=100))
    def build(commit: int) -> None:
        done.append(commit)
        if done == [0]:
            raise RetryAfter(1)

    build.spawn(0)
    sandbox.advance(seconds=10)
    assert build.spawn(1).created
    sandbox.advance(seconds=300)
    assert done == [0, 0, 1]


def test_a_spawn_never_joins_a_task_that_has_restarted(sandbox, app, done):
    @app.task(debounce=Debounce("build", 1), rate=Rate("ci", 1, per=100))
    def build(ctx: Context, commit: int) -> None:
        ctx.step("build", done.append, commit)
        if commit == 0:
            ctx.restart(1)

    build.spawn(0)
    sandbox.advance(seconds=10)
    assert build.spawn(2).created
    sandbox.advance(seconds=300)
    assert done == [0, 1, 2]


def test_the_deadline_counts_from_the_latest_spawn(sandbox, app, done):
    @app.task(debounce=Debounce("build", 30), deadline=60)
    def build(commit: int) -> None:
        done.append(commit)

    for commit in range(3):
        build.spawn(commit)
        sandbox.advance(seconds=20)
    sandbox.advance(seconds=10)
    assert done == [2]


def test_a_merged_spawn_does_not_postpone_the_start_past_the_deadline(sandbox, app):
    @app.task(debounce=Debounce("build", 30), deadline=60)
    def build(commit: int) -> None: ...

    build.spawn(0)
    sandbox.advance(seconds=20)
    build.options(delay=500).spawn(1)
    [sleeper] = seen(app.engine, Want(sleepers=9)).sleepers
    assert sleeper.due_at == sandbox.now + timedelta(seconds=60)


@pytest.mark.parametrize("is_due", [False, True])
def test_a_spawn_is_not_lost_in_a_task_whose_deadline_has_passed_during_downtime(sandbox, app, done, is_due):
    @app.task(debounce=Debounce("build", 30), deadline=60)
    def build(commit: int) -> None:
        done.append(commit)

    first = build.spawn(0)
    if is_due:
        app.engine.wake_task(first.task_id)
    sandbox.now += timedelta(hours=1)
    build.spawn(1)
    sandbox.advance(seconds=30)
    assert done == [1]


@pytest.mark.parametrize(
    ("delays", "start"), [([0, 500], 500), ([500, 0], 30), ([timedelta(seconds=5)], 30), (["past"], 30)]
)
def test_the_delay_of_the_latest_spawn_counts_if_it_is_longer_than_the_quiet_time(
    sandbox, build, done, delays, start
):
    for delay in delays:
        build.options(delay=sandbox.now - timedelta(days=1) if delay == "past" else delay).spawn("a", 1)
    sandbox.advance(seconds=start - 1)
    assert done == []
    sandbox.advance(seconds=1)
    assert done == [("a", 1)]


def test_a_task_in_a_paused_queue_takes_the_arguments_of_all_later_spawns(sandbox, app, build, done):
    app.engine.pause_queue("default")
    for commit in range(3):
        build.spawn("a", commit)
        sandbox.advance(hours=1)
    app.engine.resume_queue("default")
    sandbox.drain()
    assert done == [("a", 2)]


def test_tasks_of_different_names_do_not_replace_each_other(sandbox, app, build, done):
    @app.task(debounce=Debounce("build:{repo}", 30))
    def deploy(repo: str) -> None:
        done.append(repo)

    build.spawn("a", 1)
    deploy.spawn("a")
    sandbox.advance(seconds=30)
    assert done == [("a", 1), "a"]


def test_a_spawn_that_is_rolled_back_leaves_the_earlier_arguments(sandbox, app, build, done):
    with app.transaction() as tx:
        tx.spawn(build, "a", 1)
        tx.spawn(build, "a", 2)
    with pytest.raises(ZeroDivisionError), app.transaction() as tx:
        tx.spawn(build, "a", 3).created / 0
    sandbox.advance(seconds=30)
    assert done == [("a", 2)]


def test_spawns_from_many_threads_make_one_task(app, build):
    def spawn(commit):
        try:
            return build.spawn("a", commit).task_id
        finally:
            app.engine.close()

    assert app.engine
    with ThreadPoolExecutor(4) as threads:
        assert len(set(threads.map(spawn, range(20)))) == 1


def test_a_replay_does_not_spawn_again_although_others_have_replaced_its_arguments(sandbox, app, build, done):
    @app.task
    def push(ctx: Context) -> None:
        for commit in range(3):
            build.spawn("a", commit)
        ctx.sleep("pause", 10)

    pushed = push.spawn()
    sandbox.drain()
    build.spawn("a", 7)
    sandbox.advance(seconds=100)
    assert (pushed.status(), done) == ("completed", [("a", 7)])


def test_cancelling_one_of_the_tasks_that_spawned_it_does_not_cancel_it(sandbox, app, build, done):
    @app.task
    def push(ctx: Context, commit: int) -> int:
        return build.spawn("a", commit).result()

    first, second = push.spawn(1), push.spawn(2)
    sandbox.drain()
    first.cancel()
    sandbox.advance(seconds=30)
    assert second.result() == 2


def test_what_contradicts_debouncing_is_refused(app, build):
    with pytest.raises(InvalidValue, match="must not be shorter than quiet"):
        Debounce("build", 30, at_most=10)
    with pytest.raises(InvalidValue, match="Remove key="):
        build.options(key="one")
    index = app.task(name="index", debounce=Debounce("all", 1))(lambda page: None)

    @app.task
    def all_pages(ctx: Context) -> None:
        ctx.map("pages", index, [1, 2])

    with pytest.raises(TaskFailed, match="Spawn it in a loop instead"):
        all_pages.spawn().result()
