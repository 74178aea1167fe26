"""The line under a rate: no call waits while the rate is unused, and a higher priority takes the next turn."""

import asyncio
import random
from dataclasses import dataclass
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Rate, RetryAfter, Step
from dura.store.scheduling import rate_limits
from support.processes.waiting import wait_until

HOURLY = Rate("api", 1, per=3600)


class Program:
    """Tasks that call once under a rate, in each of four ways. `began` has the seconds at which they did, by their numbers."""

    def __init__(self, sandbox, rate):
        self.sandbox, self.zero, self.began = sandbox, sandbox.now, {}
        self.deploy(rate)

    @property
    def seconds(self):
        return (self.sandbox.now - self.zero).total_seconds()

    def call(self, number):
        self.began[number] = self.seconds

    def deploy(self, rate):
        self.sandbox.add(app := Dura("app.db"))

        @app.task(name="task", rate=rate)
        def task(number: int, cost: int = 1) -> None:
            self.call(number)

        @app.task(name="async task", rate=rate)
        async def async_task(number: int, cost: int = 1) -> None:
            self.call(number)

        @app.task(name="step")
        def step(ctx: Context, number: int, cost: int = 1) -> None:
            ctx.step(Step("get", rate=rate, cost=cost), self.call, number)

        @app.task(name="async step")
        async def async_step(ctx: AsyncContext, number: int, cost: int = 1) -> None:
            await ctx.step(Step("get", rate=rate, cost=cost), self.call, number)

        self.app, self.tasks = app, app.tasks


@pytest.fixture(params=["task", "async step"])
def kind(request):
    return request.param


@dataclass
class Call:
    number: int
    priority: int
    cost: int
    since: float
    until: float
    handle: object


def free_since(made, cost, rate):
    """From when on the rate has room for this cost, after these times and costs."""
    for at, paid in reversed(made):
        if (cost := cost + paid) > rate.count:
            return at + rate.per
    return 0


@pytest.mark.parametrize("seed", range(6))
def test_a_rate_is_kept_and_used_in_the_order_of_priority_and_arrival(sandbox, seed):
    chance = random.Random(seed)
    rate = Rate("api", [1, 3, 10][seed % 3], per=600)
    spacing, program, calls, runs = rate.per / rate.count, Program(sandbox, rate), [], 0

    def waiting():
        return [each for each in calls if each.number not in program.began and each.until > program.seconds]

    def made():
        return [(at, calls[number].cost) for number, at in program.began.items()]

    for turn in range(1000):
        action = (
            chance.choice(["spawn", "spawn", "cancel", "deploy", "wait", "wait"]) if turn < 25 else "wait"
        )
        if action == "spawn":
            priority = chance.choice([0, 0, 1, 5])
            for _ in range(chance.choice([1, 1, 4, 25])):
                kind = chance.choice(["task", "task", "step", "step", "async step"])
                cost = chance.randint(1, (rate.count + 1) // 2) if "step" in kind else 1
                deadline = chance.choice([None, None, None, 2.2 * spacing])
                handle = (
                    program.tasks[kind].options(priority=priority, deadline=deadline).spawn(len(calls), cost)
                )
                until = program.seconds + (deadline or 1e9)
                calls.append(Call(len(calls), priority, cost, program.seconds, until, handle))
        elif action == "cancel":
            for each in chance.sample(waiting(), int(len(waiting()) * chance.choice([0.2, 0.9]))):
                each.handle.cancel()
                each.until = program.seconds
        elif action == "deploy":
            program.deploy(rate)
            runs -= 2
        runs += sandbox.advance(seconds=spacing * chance.uniform(0.1, 1.5))
        if line := waiting():
            first = min(line, key=lambda each: (-each.priority, each.number))
            may_begin = max(
                free_since(made(), first.cost, rate), made()[-1][0] + first.cost * spacing, first.since
            )
            assert program.seconds <= may_begin + 3, "the rate is unused"
        elif turn >= 25:
            break

    assert not waiting()
    assert all(
        sum(cost for at, cost in made() if 0 <= at - first <= rate.per) <= rate.count for first, _ in made()
    )
    for number, at in program.began.items():
        rank = -calls[number].priority, number
        passed = [
            each for each in calls if each.since < at < min(each.until, program.began.get(each.number, 1e9))
        ]
        # A cheap call may use room that a costly one cannot.
        assert all(each.cost > calls[number].cost for each in passed if (-each.priority, each.number) < rank)
    assert runs <= 2.2 * len(calls)


def test_the_last_call_of_a_cancelled_backlog_takes_the_next_turn(sandbox, kind):
    program = Program(sandbox, HOURLY)
    handles = [program.tasks[kind].spawn(number) for number in range(40)]
    sandbox.drain()
    for handle in handles[1:-1]:
        handle.cancel()
    sandbox.advance(seconds=3601)
    assert program.began == {0: 0, 39: 3600.5}


@pytest.mark.parametrize("way", ["deadline", "failure", "cancelled call", "timeout", "restart"])
def test_a_turn_that_its_task_gives_up_goes_to_the_next_call(sandbox, way):
    program = Program(sandbox, HOURLY)

    @program.app.task(deadline=60 if way == "deadline" else None)
    async def impatient(ctx: AsyncContext, is_first: bool) -> None:
        if is_first:
            call = asyncio.ensure_future(ctx.step(Step("get", rate=HOURLY), program.call, -1))
            await (asyncio.wait([call], timeout=100) if way != "timeout" else asyncio.sleep(0))
            if way == "failure":
                raise GiveUp("no")
            if way == "restart":
                await ctx.restart(False)
            if way == "timeout":
                await asyncio.gather(asyncio.wait_for(call, 100), return_exceptions=True)
            call.cancel()
        await ctx.sleep("later", 1e6)

    program.tasks["task"].spawn(0)
    impatient.spawn(True)
    sandbox.drain()
    program.tasks["task"].spawn(1)
    sandbox.advance(seconds=3601)
    assert program.began == {0: 0, 1: 3600.5}


def test_a_pool_that_starts_with_a_higher_rate_lets_all_calls_begin_that_fit(sandbox, kind):
    program = Program(sandbox, Rate("api", 2, per="1d"))
    for number in range(50):
        program.tasks[kind].spawn(number)
    sandbox.advance(seconds=10)
    program.deploy(Rate("api", 45, per="1d"))
    sandbox.advance(seconds=10)
    assert list(program.began) == list(range(45))


def test_calls_under_a_longer_period_count_for_one_of_the_new_periods(sandbox):
    program = Program(sandbox, Rate("api", 1, per="1d"))
    for number in range(3):
        program.tasks["task"].spawn(number)
    sandbox.drain()
    program.deploy(Rate("api", 2, per=100))
    sandbox.advance(seconds=102)
    assert program.began == {0: 0, 1: 0, 2: 100.5}


def test_a_line_asks_once_more_if_a_pool_with_the_old_rate_has_answered(sandbox):
    program = Program(sandbox, HOURLY)
    rates_of_pools = [HOURLY]

    def deploy():
        sandbox.add(app := Dura("app.db"))

        @app.task(name="fetch")
        def fetch(ctx: Context, number: int) -> None:
            ctx.step(Step("get", rate=rates_of_pools[-1]), program.call, number)

        return fetch

    fetch = deploy()
    fetch.spawn(0), fetch.spawn(1)
    sandbox.drain()
    deploy()
    sandbox.drain()
    rates_of_pools.append(Rate("api", 100, per=3600))
    sandbox.advance(seconds=300)
    assert program.began == {0: 0, 1: 300}


@pytest.mark.slow
def test_many_urgent_calls_pass_a_backlog_which_keeps_its_order_and_needs_no_more_runs(sandbox, kind):
    program = Program(sandbox, Rate("api", 1, per=10))
    for number in range(50):
        program.tasks[kind].spawn(number)
    runs = sandbox.drain()
    for number in range(100, 140):
        program.tasks[kind].options(priority=1).spawn(number)
    runs += sandbox.advance(seconds=90 * 10.5)
    assert list(program.began) == [0, *range(100, 140), *range(1, 50)]
    assert runs == 2 * 90 - 1


def test_a_turn_that_is_put_off_does_not_put_off_the_retry_of_another_step(sandbox):
    program, tries = Program(sandbox, HOURLY), []

    def busy() -> None:
        tries.append(program.seconds)
        if len(tries) == 1:
            raise RetryAfter(4000)

    @program.app.task
    async def both(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.step(Step("get", rate=HOURLY), program.call, 1), ctx.step("other", busy))

    program.tasks["task"].spawn(0)
    both.spawn()
    sandbox.advance(seconds=1)
    program.tasks["task"].options(priority=1).spawn(2)
    sandbox.advance(hours=3)
    assert (list(program.began), tries) == ([0, 2, 1], [0, 4000])


def test_the_turns_of_a_paused_queue_do_not_keep_a_call_behind_them_waiting(sandbox):
    program = Program(sandbox, HOURLY)
    for number in range(40):
        program.tasks["task"].options(queue="bulk").spawn(number)
    sandbox.drain()
    program.tasks["task"].spawn(40)
    sandbox.drain()
    program.app.engine.pause_queue("bulk")
    sandbox.advance(seconds=3600 + 40 * 6)
    assert list(program.began) == [0, 40]


def test_a_new_call_does_not_pass_a_higher_priority_although_a_turn_was_missed(sandbox):
    program = Program(sandbox, Rate("api", 1, per=10))
    for number, queue in enumerate(["default", "bulk", "default"]):
        program.tasks["task"].options(queue=queue, priority=1).spawn(number)
        sandbox.drain()
    program.app.engine.pause_queue("bulk")
    sandbox.advance(seconds=12)
    program.tasks["task"].spawn(3)
    sandbox.advance(seconds=30)
    assert list(program.began) == [0, 2, 3]


def test_a_call_moves_only_the_front_of_its_line(sandbox):
    program = Program(sandbox, HOURLY)
    for number in range(80):
        program.tasks["task"].spawn(number)
    sandbox.drain()

    def turns():
        read = "SELECT task_id, timeout_at FROM waits"
        return set(program.app.engine.database.read(lambda store: store.execute(read).fetchall()))

    before = turns()
    program.tasks["task"].options(priority=1).spawn(80)
    sandbox.drain()
    assert len(turns() - before) == rate_limits._FRONT


def test_lines_beyond_one_batch_are_reached(sandbox, app, monkeypatch):
    monkeypatch.setattr("dura.app.periodic_jobs._LINES", 2)
    fetch = app.task(name="fetch", rate=Rate("{key}", 1, per=3600))(lambda key: None)
    lines = [[fetch.spawn(key) for _ in range(3)] for key in "abcde"]
    sandbox.drain()
    for line in lines:
        line[1].cancel()
    sandbox.advance(seconds=3601)
    assert [line[2].status() for line in lines] == ["completed"] * 5


def test_a_real_pool_applies_a_higher_rate_when_it_starts(path):
    def version(count):
        app = Dura(path)
        return app, app.task(name="fetch", rate=Rate("api", count, per=timedelta(days=1)))(lambda: None)

    app, fetch = version(1)
    with app.workers(1):
        handles = [fetch.spawn() for _ in range(4)]
        wait_until(lambda: [each.status() for each in handles] == ["completed"] + ["sleeping"] * 3)
    newer, _ = version(1000)
    with newer.workers(1):
        wait_until(lambda: all(each.status() == "completed" for each in handles))
    assert app.engine.check() == ()
    app.engine.close()
    newer.engine.close()
