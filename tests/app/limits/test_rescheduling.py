"""`reschedule_task` changes when a waiting task starts, or its priority."""

import threading
from datetime import timedelta

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Debounce,
    Expect,
    InvalidValue,
    Limit,
    Rate,
    RetryStrategy,
    Step,
    run_worker,
)
from dura.actions.action import Target
from dura.actions.task_actions import Reschedule
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.problems.problem import Kind
from dura.records import Want
from dura.store.claims.settle import defer
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

HOUR = timedelta(hours=1)
HOURLY = RetryStrategy(kind="fixed", base_seconds=3600, jitter_factor=0)


@pytest.fixture
def move(app):
    return lambda handle, **changes: app.engine.reschedule_task(handle.task_id, **changes)


@pytest.fixture
def remind(sandbox, app, done):
    """A task that notes how many hours after the test's beginning it runs."""
    began = sandbox.now
    return app.task(lambda: done.append((sandbox.now - began) / HOUR), name="remind")


def refusal(move, handle, **changes):
    before = handle.info()
    with pytest.raises(ActionRefused) as caught:
        move(handle, **changes)
    assert handle.info() == before
    return str(caught.value)


@pytest.mark.combining(2)
@pytest.mark.parametrize("spawned", [None, "3h"])
@pytest.mark.parametrize("hours", [-1, 0, 2, 5])
@pytest.mark.parametrize("form", ["duration", "moment"])
def test_a_task_that_has_not_started_moves_earlier_or_later(
    sandbox, done, remind, move, spawned, hours, form
):
    handle = remind.options(key="reminder:7", delay=spawned).spawn()
    delay = sandbox.now + hours * HOUR if form == "moment" else max(hours, 0) * HOUR
    assert move(handle, delay=delay).task_id == remind.handle(key="reminder:7").task_id
    assert handle.status() == ("sleeping" if hours > 0 else "pending")
    sandbox.advance("1d")
    assert done == [max(hours, 0)]


@pytest.mark.parametrize(("delay", "hour"), [("2h", 2), (0, 0)])
def test_a_requeue_keeps_the_latest_time_and_priority(sandbox, app, done, remind, move, delay, hour):
    handle = remind.options(delay="9h").spawn()
    for changes in {"delay": "12h"}, {"delay": delay, "priority": 4}:
        move(handle, **changes)
        handle.cancel()
        app.engine.requeue_task(handle.task_id)
    sandbox.advance("1d")
    assert (done, handle.info().priority) == ([hour], 4)


def test_a_priority_passes_a_backlog(sandbox, app, done, move):
    ship = app.task(lambda number: done.append(number), name="ship")
    handles = [ship.spawn(number) for number in range(3)]
    move(handles[2], priority=1), move(handles[0], priority=-1)
    sandbox.drain()
    assert done == [2, 1, 0]


@pytest.mark.parametrize("how", ["retry", "sleep", "event"])
def test_a_task_that_has_started_takes_only_a_priority_and_stays_asleep(sandbox, app, move, how):
    @app.task(retry=HOURLY, attempts=3)
    def order(ctx: Context) -> None:
        if how == "sleep":
            ctx.sleep("pause", "1h")
        elif how == "event":
            ctx.wait_for_event("paid")
        raise ConnectionError

    handle = order.spawn()
    sandbox.drain()
    if how != "retry":
        assert "only its priority" in refusal(move, handle, delay="2h", priority=3)
    due = handle.info().available_at
    move(handle, priority=3)
    assert (handle.status(), handle.info().available_at) == ("sleeping", due)
    sandbox.advance("90m")
    assert handle.info().priority == 3


def test_a_running_or_ended_task_is_refused_with_advice(sandbox, app, move):
    task = app.task(lambda: None, name="a")
    completed, cancelled = task.spawn(), task.spawn()
    failed = app.task(lambda: 1 / 0, name="c", attempts=1).spawn()
    cancelled.cancel()
    sandbox.drain()
    running = task.spawn()
    app.engine.claim_task(worker_id="other")
    advice = {
        "rerun --delay": completed,
        "cancelled. Run `dura requeue": cancelled,
        "failed": failed,
        "cancel`": running,
    }
    for words, handle in advice.items():
        assert words in refusal(move, handle, delay="1h")
        assert words in refusal(move, handle, priority=1)


def test_a_debounced_task_takes_only_a_priority_until_it_is_requeued(sandbox, app, move):
    handle = app.task(lambda: None, name="index", debounce=Debounce("index", "5m")).spawn()
    assert "debounced" in refusal(move, handle, delay="1h")
    move(handle, priority=2)
    handle.cancel()
    app.engine.requeue_task(handle.task_id)
    move(handle, delay="1h")
    assert (handle.info().priority, handle.info().available_at) == (2, sandbox.now + HOUR)


def test_a_task_does_not_move_past_its_deadline(sandbox, done, remind, move):
    handle = remind.options(delay="5m", deadline="2h").spawn()
    assert "after its deadline" in refusal(move, handle, delay="2h")
    move(handle, delay="1h")
    sandbox.advance("1d")
    assert done == [1]


def test_a_task_spawned_by_name_has_the_deadline_that_a_pool_has_registered(real):
    real.task(lambda: None, name="remind", deadline="2h")
    with real.workers(1):
        real.engine.now()
    task_id = real.engine.spawn_task(name="remind", params=None).task_id
    with pytest.raises(ActionRefused, match="after its deadline"):
        real.engine.reschedule_task(task_id, delay="3h")
    assert real.engine.reschedule_task(task_id, delay="1h").task_id == task_id


@pytest.mark.parametrize("waits_in", ["result", "map"])
def test_a_child_moves_only_within_the_deadline_of_its_waiting_parent(sandbox, app, done, move, waits_in):
    ship = app.task(lambda parcel: done.append("ship"), name="ship").options(delay="5m")

    @app.task(deadline="2h")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ship.spawn(1).result() if waits_in == "result" else ctx.map("parcels", ship, [1])

    parent = order.spawn()
    sandbox.drain()
    child = ship.handle(app.find(name="ship")[0].task_id)
    assert parent.task_id in refusal(move, child, delay="2h")
    move(child, delay="1h")
    sandbox.advance("1d")
    assert (parent.status(), done) == ("completed", ["ship"])


def test_a_parent_that_would_stop_waiting_first_causes_a_warning(sandbox, app, remind, move, caplog):
    @app.task
    def order(ctx: Context) -> None:
        remind.options(key="child", delay="5m").spawn().result(timeout="1h")

    order.spawn()
    sandbox.drain()
    for delay, warnings in ("30m", 0), ("2h", 1):
        move(remind.handle(key="child"), delay=delay)
        assert caplog.text.count("stops waiting") == warnings


@pytest.mark.parametrize(
    ("options", "order"),
    [
        ({"limit": Limit("oven", 1)}, "134|02"),
        ({"limit": Limit("press", 1, only_running=True)}, "413|02"),
        ({"rate": Rate("mail", 1, per="1m")}, "043|12"),
    ],
)
def test_a_postponed_task_gives_up_its_place_and_a_priority_passes_some_lines(
    sandbox, app, done, move, caplog, options, order
):
    task = app.task(lambda number: done.append(str(number)), name="job", **options)
    handles = [task.spawn(number) for number in range(5)]
    if "rate" in options:
        sandbox.drain()
    move(handles[4], priority=9)
    assert ("still waits for a slot" in caplog.text) == order.startswith("1")
    move(handles[2], delay="2h")
    move(handles[1 if "rate" in options else 0], delay="1h")
    sandbox.advance("30m")
    done.append("|")
    sandbox.advance("2h")
    assert "".join(done) == order


@pytest.mark.parametrize("changes", [{"delay": 0}, {"priority": 0}])
@pytest.mark.parametrize("options", [{"limit": Limit("oven", 1)}, {"rate": Rate("mail", 1, per="1m")}])
def test_a_move_that_changes_nothing_keeps_the_place(sandbox, app, done, move, options, changes):
    task = app.task(lambda number: done.append(number), name="job", **options)
    handles = [task.spawn(number) for number in range(4)]
    if "rate" in options:
        sandbox.drain()
    move(handles[1], **changes)
    assert handles[1].status() == "sleeping"
    sandbox.advance("1h")
    assert done == [0, 1, 2, 3]


def test_a_step_that_waits_for_its_rate_passes_the_line_and_runs_once(sandbox, app, done, move):
    @app.task
    def mail(ctx: Context, number: int) -> None:
        ctx.step(Step("send", rate=Rate("mail", 1, per="1m")), done.append, number)

    handles = [mail.spawn(number) for number in range(4)]
    sandbox.drain()
    move(handles[3], priority=1)
    sandbox.advance("1h")
    assert done == [0, 3, 1, 2]


def test_a_task_that_no_worker_knows_can_be_moved(sandbox, app):
    app.task(lambda: None, name="known")
    task_id = app.engine.spawn_task(name="unknown", params=None).task_id
    claimed = app.engine.claim_task(worker_id="other")
    app.engine.database.write(lambda tx: defer(tx, claimed.run_id, claimed.claim_token, not_called=True))
    app.engine.reschedule_task(task_id, delay=0)
    assert app.info(task_id).state == "pending"


@both_kinds
def test_a_task_moves_another_only_in_a_step(sandbox, app, done, remind, move, kind):
    target = remind.options(delay="1d").spawn()

    @task_of(app, kind)
    async def careful(ctx: AsyncContext) -> None:
        await ctx.step("move", lambda: move(target, delay="3h").task_id)
        await ctx.sleep("pause", "1h")

    @task_of(app, kind)
    async def careless(ctx: AsyncContext) -> None:
        move(target, delay="9h")

    plain = app.task(lambda: move(target, priority=1).task_id, name="plain")
    handles = [each.spawn() for each in (careful, careless, plain)]
    sandbox.advance("1d")
    assert ([each.status() for each in handles], done) == (["completed", "failed", "completed"], [3])
    assert "Call it in a step" in str(app.engine.get_task(handles[1].task_id).failure_reason)


@pytest.mark.parametrize(
    "changes", [{}, {"delay": "soon"}, {"priority": 1.5}, {"priority": 1, "reason": "why"}]
)
def test_wrong_arguments_are_refused(remind, move, changes):
    with pytest.raises(InvalidValue):
        move(remind.spawn(), **changes)


def test_a_task_that_has_changed_since_it_was_seen_is_refused(remind, move):
    assert "moved on" in refusal(move, remind.spawn(), priority=1, seen_run_id="another")


def test_a_priority_alone_keeps_the_delay(sandbox, done, remind, move):
    move(remind.options(delay="3h").spawn(), priority=1)
    sandbox.advance("1d")
    assert done == [3]


def test_a_task_with_a_deadline_of_its_own_is_not_bound_by_the_registered_one(real, clock):
    remind = real.task(lambda: None, name="remind", deadline="2h")
    with real.workers(1):
        real.engine.now()
    handle = remind.options(deadline="9h").spawn()
    real.engine.reschedule_task(handle.task_id, delay="3h")
    assert handle.info().available_at == clock() + 3 * HOUR


@pytest.fixture
def late(path, clock):
    """Returns a function that lets minutes pass, and counts the expectations that are then unmet."""

    def after(minutes):
        clock.advance(60 * minutes)
        with Monitor(path, clock=clock) as monitor:
            found = problems(monitor.snapshot(with_verdict(Want(complete=True))), clock())
        return sum(each.kind is Kind.UNMET_EXPECTATION for each in found)

    return after


@pytest.mark.parametrize("past", ["pending", "delayed", "in line", "requeued", "deferred"])
def test_a_postponed_task_is_late_only_after_its_new_time(real, late, past):
    engine = real.engine
    limit = Limit("oven", 1) if past == "in line" else None
    bake = real.task(lambda: None, name="bake", expect=Expect(finish_within="2m"), limit=limit)
    real.register_rules()
    first = bake.spawn() if limit else None
    handle = bake.options(delay="5m" if past == "delayed" else None).spawn()
    if past == "requeued":
        handle.cancel()
        engine.requeue_task(handle.task_id)
    elif past == "deferred":
        claimed = engine.claim_task(worker_id="other")
        engine.database.write(lambda tx: defer(tx, claimed.run_id, claimed.claim_token, not_called=True))
    engine.reschedule_task(handle.task_id, delay="1h")
    if first:
        first.cancel()
    assert [late(59), late(2), late(2)] == [0, 0, 1]


@pytest.mark.parametrize("is_requeued", [False, True])
def test_a_postponed_task_that_was_woken_is_not_late_at_its_former_time(real, late, is_requeued):
    bake = real.task(lambda: None, name="bake", expect=Expect(start_within="1m"))
    real.register_rules()
    handle = bake.spawn()
    if is_requeued:
        handle.cancel()
        real.engine.requeue_task(handle.task_id)
    real.engine.reschedule_task(handle.task_id, delay="1h")
    real.engine.wake_task(handle.task_id)
    real.engine.claim_task(worker_id="other", timeout_secs=86_400)
    assert late(90) == 0


def test_an_idle_lane_takes_a_task_whose_priority_was_lowered(engine):
    task_id = engine.spawn_task(name="bake", params=None, priority=5).task_id
    stop = threading.Event()
    options = {"handlers": {"bake": lambda *_: None}, "worker_id": "lane", "stop_event": stop}
    options |= {"max_priority": 0, "poll_interval": 3600}
    worker = threading.Thread(target=run_worker, args=[engine], kwargs=options)
    worker.start()
    try:
        wait_until(lambda: any(map(len, engine.database.work_signals)))
        engine.reschedule_task(task_id, priority=0)
        wait_until(lambda: engine.get_task(task_id).state == "completed")
    finally:
        stop.set()
        worker.join()


def test_a_plan_counts_a_task_that_waits_for_a_fit_worker_as_due(engine, path, clock):
    engine.spawn_task(name="unknown", params=None)
    claimed = engine.claim_task(worker_id="other")
    engine.database.write(lambda tx: defer(tx, claimed.run_id, claimed.claim_token, not_called=True))
    with Monitor(path, clock=clock) as monitor:
        tasks = monitor.snapshot(Want(chosen=(claimed.task_id,))).chosen
    assert tasks[0].due_at > clock()
    assert "0 tasks earlier, and 0 later" in Reschedule(target=Target(), delay=0).moves(tasks, clock())
    assert Reschedule(target=Target(), priority=1).moves(tasks, clock()) == ""


@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize("seconds", [0, 30, 1800])
def test_a_retry_moves_and_keeps_its_slot(sandbox, app, done, in_step, seconds):
    def send(who: str) -> None:
        done.append((who, (sandbox.now - began).total_seconds()))
        if len(done) == 1:
            raise ConnectionError("421")

    @app.task(limit=Limit("mail", 1), retry=RetryStrategy(kind="fixed", base_seconds=60, jitter_factor=0))
    def mail(ctx: Context, who: str) -> None:
        ctx.step("send", send, who) if in_step else send(who)

    began, first, _ = sandbox.now, mail.spawn("ada"), mail.spawn("bob")
    sandbox.drain()
    app.engine.reschedule_task(first.task_id, delay=seconds)
    sandbox.advance(hours=1)
    assert done == [("ada", 0), ("ada", seconds), ("bob", seconds)]
    assert app.engine.check() == ()
