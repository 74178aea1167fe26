"""Rate limits of tasks and steps, with a clock that only the test moves."""

import asyncio
import random
from datetime import timedelta

import pytest

from dura import (
    AsyncContext,
    Context,
    Dura,
    InvalidValue,
    Limit,
    Rate,
    RetryAfter,
    Step,
    TaskFailed,
    Transaction,
)

TEN_A_SECOND = Rate("api", 10, per=1)


@pytest.fixture
def calls():
    """The seconds at which functions were called."""
    return []


@pytest.fixture
def call(sandbox, calls):
    began = sandbox.now

    def call(what: object = None) -> None:
        calls.append((sandbox.now - began).total_seconds())

    return call


def busiest(times, period, costs=None):
    """The most calls within any period, including both of its ends."""
    pairs = list(zip(times, costs or [1] * len(times), strict=True))
    return max(sum(cost for at, cost in pairs if first <= at <= first + period) for first in times)


@pytest.fixture(params=["task", "async task", "step", "async step"])
def deploy(request, sandbox, call):
    """Makes a task that calls once under a rate, in place of its former version."""

    def deploy(rate):
        def plain(page: int) -> None:
            call()

        async def plain_async(page: int) -> None:
            call()

        def step(ctx: Context, page: int) -> None:
            ctx.step(Step("get", rate=rate), call)

        async def step_async(ctx: AsyncContext, page: int) -> None:
            await ctx.step(Step("get", rate=rate), call)

        function = {"task": plain, "async task": plain_async, "step": step, "async step": step_async}
        sandbox.add(app := Dura("app.db"))
        return app.task(name="fetch", rate=None if "step" in request.param else rate)(function[request.param])

    return deploy


@pytest.fixture
def fetch(deploy):
    return deploy(TEN_A_SECOND)


def test_the_rate_is_kept_and_used_with_two_runs_per_task_and_no_failure(sandbox, fetch, calls):
    handles = [fetch.spawn(page) for page in range(40)]
    runs = sandbox.advance(seconds=4.4)  # 90 % of the rate
    assert len(calls) == 40
    assert busiest(calls, 1) == 10
    assert runs == 10 + 2 * 30
    assert {(each.status(), each.info().attempts) for each in handles} == {("completed", 1)}


def test_tasks_whose_turns_have_passed_during_downtime_do_not_start_together(sandbox, fetch, calls):
    for page in range(35):
        fetch.spawn(page)
    sandbox.drain()
    sandbox.now += timedelta(hours=1)
    runs = sandbox.advance(seconds=3)
    assert len(calls) == 35
    assert busiest(calls, 1) == 10
    assert runs == 10 + 2 * 15


def test_each_key_has_a_rate_of_its_own_which_tasks_and_steps_share(sandbox, app, call, calls):
    per_tenant = Rate("crm:{tenant}", 1, per=timedelta(minutes=1))

    @app.task(rate=per_tenant)
    def sync(tenant: str) -> None:
        call()

    def push(tx: Transaction, tenant: str) -> None:
        call()

    @app.task
    def export(ctx: Context, name: str) -> None:
        ctx.transaction(Step("push", rate=per_tenant), push, name)

    handles = sync.spawn("a"), sync.spawn("b"), export.spawn("a"), export.spawn("c")
    sandbox.advance(seconds=60)
    assert [each.status() for each in handles] == ["completed", "completed", "sleeping", "completed"]
    sandbox.advance(seconds=1)
    assert calls == [0, 0, 0, 60.5]


@pytest.mark.parametrize("url", [random.Random(1).randbytes(4000).hex(), "a\0"], ids=["long", "nul"])
def test_any_argument_can_be_a_key(sandbox, app, call, calls, url):
    @app.task(rate=Rate("{url}", 1, per=10))
    def fetch(url: str) -> None:
        call()

    for end in "aab":
        fetch.spawn(url + end)
    sandbox.advance(seconds=11)
    assert calls == [0, 0, 10.25]


def test_each_attempt_pays_and_a_stored_result_does_not(sandbox, app, call, calls):
    rate = Rate("api", 1, per=100)

    def flaky() -> None:
        call()
        if len(calls) == 2:
            raise ConnectionError

    @app.task
    def sync(ctx: Context) -> None:
        ctx.step(Step("first", rate=rate), call)
        ctx.step(Step("second", rate=rate, attempts=2), flaky)

    handle = sync.spawn()
    sandbox.advance(seconds=300)
    assert calls == [0, 100.5, 201]
    assert handle.status() == "completed"


def test_a_task_that_resumes_does_not_pay_again(sandbox, app):
    @app.task(rate=Rate("api", 1, per=3600))
    def order(ctx: Context) -> None:
        ctx.sleep("pause", 10)

    first, second = order.spawn(), order.spawn()
    sandbox.advance(seconds=10)
    assert (first.status(), second.status()) == ("completed", "sleeping")
    assert second.info().started_at is None
    sandbox.advance(seconds=3601)
    assert second.status() == "completed"


@pytest.mark.parametrize(("sizes", "used"), [([5, 20, 60], 0.9), ([5, 20, 1000], 0.6)])
def test_costs_add_up_and_a_costly_step_gets_its_turn_among_cheap_ones(
    sandbox, app, call, calls, sizes, used
):
    tokens, paid = Rate("tokens", 1000, per=60), []

    def model(cost: int) -> None:
        call()
        paid.append(cost)

    @app.task
    def ask(ctx: Context, cost: int) -> None:
        ctx.step(Step("model", rate=tokens, cost=cost), model, cost)

    costs = random.Random(1).choices(sizes, [5, 5, 1], k=100)
    for cost in costs:
        ask.spawn(cost)
    runs = sandbox.advance(seconds=60 * sum(costs) / 1000 / used)
    assert sorted(paid) == sorted(costs)
    assert busiest(calls, 60, paid) <= 1000
    assert runs < 2 / used * len(costs)


def test_parallel_steps_take_turns(sandbox, app, call, calls):
    @app.task
    async def crawl(ctx: AsyncContext) -> None:
        await asyncio.gather(*(ctx.step(Step(f"page {n}", rate=TEN_A_SECOND), call) for n in range(25)))

    handle = crawl.spawn()
    sandbox.advance(seconds=3)
    assert handle.status() == "completed"
    assert (len(calls), busiest(calls, 1)) == (25, 10)


def test_the_turns_of_cancelled_tasks_go_to_those_behind_them(sandbox, fetch, calls):
    handles = [fetch.spawn(page) for page in range(40)]
    sandbox.drain()
    for handle in handles[10:-1]:
        handle.cancel()
    for page in range(10):
        fetch.spawn(page)
    sandbox.advance(seconds=2.2)
    assert (len(calls), busiest(calls, 1)) == (21, 10)


def test_tasks_that_wait_get_the_higher_rate_of_a_deploy(sandbox, deploy, calls):
    slow = deploy(Rate("api", 1, per=3600))
    for page in range(40):
        slow.spawn(page)
    sandbox.drain()
    deploy(TEN_A_SECOND).spawn(40)
    runs = sandbox.advance(seconds=5.5)
    assert (len(calls), busiest(calls, 1)) == (41, 10)
    assert runs < 1.5 * 41


def test_tasks_that_wait_keep_the_lower_rate_of_a_deploy(sandbox, deploy, calls):
    fast = deploy(TEN_A_SECOND)
    for page in range(20):
        fast.spawn(page)
    sandbox.drain()
    deploy(Rate("api", 2, per=1))
    sandbox.advance(seconds=8)
    assert (len(calls), busiest(calls[9:], 1)) == (20, 2)


def test_waking_a_task_lets_it_ask_again_and_never_exceeds_the_rate(sandbox, app, deploy, calls):
    fetch = deploy(Rate("api", 1, per=3600))
    _, second, third = (fetch.spawn(page) for page in range(3))
    sandbox.drain()
    app.engine.wake_task(second.task_id)
    sandbox.drain()
    assert calls == [0]
    deploy(None)
    app.engine.wake_task(third.task_id)
    sandbox.drain()
    assert (second.status(), third.status(), calls) == ("completed", "completed", [0, 0, 0])


def test_a_paused_queue_does_not_hold_up_others_nor_start_all_at_once(sandbox, app, fetch, calls):
    for page in range(25):
        fetch.options(queue="bulk").spawn(page)
    sandbox.drain()
    app.engine.pause_queue("bulk")
    sandbox.advance(seconds=60)
    fetch.spawn(25)
    sandbox.drain()
    assert calls[10:] == [60]
    app.engine.resume_queue("bulk")
    sandbox.advance(seconds=2)
    assert (len(calls), busiest(calls, 1)) == (26, 10)


def test_requeued_tasks_keep_the_rate(sandbox, app, fetch, calls):
    handles = [fetch.spawn(page) for page in range(25)]
    sandbox.drain()
    for handle in handles[10:]:
        handle.cancel()
        sandbox.drain()
        app.engine.requeue_task(handle.task_id)
    sandbox.advance(seconds=3)
    assert (len(calls), busiest(calls, 1)) == (25, 10)


def test_a_replay_that_checks_a_task_does_not_pay(sandbox, deploy, calls):
    fetch = deploy(Rate("api", 1, per=3600))
    assert [sandbox.check_replay(fetch, page).status() for page in range(2)] == ["completed"] * 2
    assert calls == [0, 3600.5]


def test_checking_a_task_with_a_rate_pays_once(sandbox, app, call, calls):
    @app.task(rate=Rate("api", 1, per=3600))
    def fetch(ctx: Context) -> None:
        ctx.step("get", call)

    assert [sandbox.check_replay(fetch).status() for _ in range(2)] == ["completed"] * 2
    assert calls == [0, 3600.5]


def test_waiting_for_a_turn_is_no_part_of_the_timeout_of_a_step(sandbox, app, call, calls):
    @app.task
    def fetch(ctx: Context) -> None:
        ctx.step(Step("get", attempts=1, timeout=600, rate=Rate("api", 1, per=3600)), call)

    fetch.spawn()
    fetch.spawn()
    sandbox.advance(hours=2)
    assert calls == [0, 3600.5]


def test_a_step_that_loses_a_race_gives_up_its_turn(sandbox, app, call, calls):
    step = Step("get", rate=Rate("api", 1, per=100))

    @app.task
    async def impatient(ctx: AsyncContext) -> None:
        try:
            await asyncio.wait_for(ctx.step(step, call), 5)
        except TimeoutError:
            await ctx.sleep("later", 1000)

    for _ in range(4):
        impatient.spawn()
    sandbox.advance(seconds=101)
    impatient.spawn()
    sandbox.drain()
    assert calls == [0, 101]


def test_a_task_that_ends_while_it_waits_has_nothing_to_undo(sandbox, app, done):
    @app.task(rate=Rate("api", 1, per=3600), deadline=60)
    def order(ctx: Context, number: int) -> None:
        ctx.on_failure("release", done.append, number)

    _, cancelled, late = (order.spawn(number) for number in range(3))
    sandbox.drain()
    cancelled.cancel()
    sandbox.advance(seconds=60)
    with pytest.raises(TaskFailed, match="DeadlineExceeded"):
        late.result()
    assert (cancelled.status(), done) == ("cancelled", [])


def test_a_task_that_has_begun_and_waits_again_is_undone(sandbox, app, done):
    def book() -> None:
        raise RetryAfter(1)

    @app.task(rate=Rate("api", 1, per=3600))
    def order(ctx: Context) -> None:
        ctx.on_failure("release", done.append, "released")
        ctx.step("book", book)

    handle, began = order.spawn(), sandbox.now
    sandbox.advance(seconds=2)
    assert handle.info().started_at == began
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["released"])


def test_a_task_that_waits_after_a_crash_is_not_replayed_past_its_first_step(sandbox, app, done):
    @app.task(rate=Rate("api", 1, per=3600))
    def order(ctx: Context) -> None:
        done.append(ctx.step("book", lambda: "booked"))

    order.spawn().result()
    handle = order.spawn()
    app.engine.claim_task(worker_id="w")
    app.engine.release_task(handle.task_id)
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["booked"])


@pytest.mark.parametrize("of_task", [False, True])
def test_a_turn_that_a_deploy_has_left_behind_is_removed(sandbox, of_task):
    rate = Rate("api", 1, per=10)

    def deploy(step, rate):
        def fetch(ctx: Context) -> None:
            ctx.step(step, lambda: None)
            ctx.sleep("pause", 1000)

        sandbox.add(app := Dura("app.db"))
        return app, app.task(name="fetch", rate=rate)(fetch)

    app, fetch = deploy("get", rate) if of_task else deploy(Step("get", rate=rate), None)
    fetch.spawn(), fetch.spawn()
    sandbox.drain()
    deploy(Step("read", was="get", rate=None if of_task else rate), None)
    sandbox.advance(seconds=100)
    steps = app.engine.database.read(lambda store: store.execute("SELECT step_name FROM waits").fetchall())
    assert steps == [("pause",)] * 2


def test_each_round_of_a_task_that_restarts_pays(sandbox, app, call, calls, done):
    @app.task(rate=Rate("api", 1, per=100))
    def watch(ctx: Context, number: int) -> None:
        ctx.on_failure("release", done.append, number)
        ctx.step("get", call)
        ctx.restart(number + 1)

    handle = watch.spawn(0)
    sandbox.advance(seconds=250)
    handle.cancel()
    sandbox.drain()
    assert (calls, handle.status(), done) == ([0, 100.5, 201], "cancelled", [])


def test_a_task_spawned_by_its_name_has_the_rate_and_the_limit(sandbox, app, call, calls):
    app.task(name="fetch", rate=Rate("api", 1, per=10), limit=Limit("one"))(lambda: call())
    for _ in range(2):
        app.engine.spawn_task(name="fetch", params={})
    sandbox.advance(seconds=20)
    assert calls == [0, 10.25]


def test_a_step_whose_rate_was_removed_by_a_deploy_runs(sandbox, app, call, calls):
    rates = [Rate("api", 1, per=10)]

    @app.task
    def fetch(ctx: Context) -> None:
        ctx.step(Step("get", rate=rates[-1]), call)

    _, waiting = fetch.spawn(), fetch.spawn()
    sandbox.drain()
    rates.append(None)
    sandbox.advance(seconds=11)
    assert (waiting.status(), len(calls)) == ("completed", 2)


def test_a_clock_that_was_set_back_delays_calls_by_one_period(sandbox, app):
    fetch = app.task(name="fetch", rate=Rate("api", 1, per=10))(lambda: None)
    fetch.spawn().result()
    sandbox.now -= timedelta(days=365)
    handle = fetch.spawn()
    sandbox.advance(seconds=11)
    assert handle.status() == "completed"


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Rate("api", 0, per=1), "a rate's count must be"),
        (lambda: Rate("api", 1, per=0), "per must be more than 0 seconds"),
        (lambda: Rate("api:{", 1, per=1), "is not a format string"),
        (lambda: Step("get", rate=10), "needs a Rate, such as"),
        (lambda: Step("get", cost=2), "not None"),
        (lambda: Step("get", rate=TEN_A_SECOND, cost=11), "could never start"),
    ],
)
def test_a_rate_that_cannot_work_is_refused(make, message):
    with pytest.raises(InvalidValue, match=message):
        make()


def test_a_key_must_name_parameters_and_have_one_rate(app):
    with pytest.raises(InvalidValue, match=r"names \{tenant\}, which is not a parameter of sync"):
        app.task(name="sync", rate=Rate("{tenant}", 1, per=1))(lambda page: None)
    app.task(name="first", rate=TEN_A_SECOND)(lambda: None)
    with pytest.raises(InvalidValue, match="give both the same numbers"):
        app.task(name="second", rate=Rate("api", 10, per=2))(lambda: None)

    @app.task
    def export(ctx: Context) -> None:
        ctx.step(Step("get", rate=Rate("{tenant}", 1, per=1)), lambda page: None, 1)

    with pytest.raises(TaskFailed, match="not a parameter of step 'get'"):
        export.spawn().result()


def test_a_new_call_uses_the_slot_of_a_turn_whose_run_is_stuck_in_the_queue(sandbox, app, call, calls):
    fetch = app.task(name="fetch", rate=Rate("api", 1, per=10))(lambda: call())
    for _ in range(4):
        fetch.spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    sandbox.advance(seconds=15)
    fetch.options(queue="other").spawn()
    sandbox.drain()
    assert calls == [0, 15]
