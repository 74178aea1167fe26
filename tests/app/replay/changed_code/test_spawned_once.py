"""Whatever spawns a task inside another one, it is spawned once, and each call and each item gets its own."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import count

import pytest

from app.stored import stored
from dura import AsyncContext, Context, Dura, GiveUp, Limit, RetryStrategy, TaskFailed
from dura.app.replay.spawn_matching import match_items


@pytest.fixture
def mail(app, done):
    @app.task
    def mail(to: str, at: int = 0) -> str:
        done.append(to)
        return to

    return mail


def unfit(app):
    return " ".join(why for (why,) in stored(app, "SELECT unfit FROM runs WHERE unfit IS NOT NULL"))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("first", "later"), [("a", "a"), ("abc", "abc"), ("abc", "cab"), ("a", "bca"), ("ab", "cbda")]
)
def test_spawns_in_a_loop_follow_their_items(app, sandbox, done, mail, first, later, is_async):
    users = list(first)

    @app.task
    def job(ctx: Context) -> str:
        handles = [mail.spawn(user) for user in users]
        ctx.sleep("pause", 1)
        return "".join(ctx.gather(*handles))

    @app.task
    async def async_job(ctx: AsyncContext) -> str:
        handles = [await mail.aspawn(user) for user in users]
        await ctx.sleep("pause", 1)
        return "".join(await ctx.gather(*handles))

    handle = (async_job if is_async else job).spawn()
    sandbox.drain()
    users[:] = later
    sandbox.advance(seconds=1)
    assert (handle.result(), sorted(done)) == (later, sorted(later))


def test_ambiguous_spawns_stop_with_advice_that_works(app, sandbox, done, mail):
    users, with_keys = ["a", "b"], []

    @app.task
    def job(ctx: Context) -> None:
        for user in users:
            (mail.options(key=user) if with_keys else mail).spawn(user)
        ctx.sleep("pause", 1)

    handle = job.spawn()
    sandbox.drain()
    users[:] = "bc"
    sandbox.advance(seconds=1)
    assert "give it a key" in unfit(app)
    assert done == ["a", "b"]
    with_keys.append(True)
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", ["a", "b", "c"])


@pytest.mark.parametrize(("repair", "mails"), [("the same arguments", 2), ("by_position", 2), ("keys", 4)])
def test_the_advice_says_which_repair_fits_changed_arguments(app, sandbox, done, mail, repair, mails):
    domain, repairs = ["old"], []

    @app.task
    def job(ctx: Context) -> None:
        for user in "ab":
            options = {"key": user} if "keys" in repairs else {"by_position": "by_position" in repairs}
            mail.options(**options).spawn(f"{user}@{domain[0]}")
        ctx.sleep("pause", 1)

    handle = job.spawn()
    sandbox.drain()
    domain[0] = "new"
    sandbox.advance(seconds=1)
    assert "If it is the same job, write `task.options(by_position=True).spawn(...)`" in unfit(app)
    repairs.append(repair)
    if repair == "the same arguments":
        domain[0] = "old"
    sandbox.advance(minutes=1)
    assert (handle.status(), len(done)) == ("completed", mails)


def through_transaction(app, mail):
    with app.transaction() as tx:
        tx.spawn(mail, "a")


WAYS = {
    "task": lambda app, mail: mail.spawn("a"),
    "engine": lambda app, mail: app.engine.spawn_task(name="mail", params={"to": "a"}),
    "many": lambda app, mail: app.engine.spawn_many([{"name": "mail", "params": {"to": "a"}}]),
    "transaction": through_transaction,
    "thread": lambda app, mail: asyncio.run(asyncio.to_thread(mail.spawn, "a")),
}


@pytest.mark.parametrize("where", ["plain", "step", "async step"])
@pytest.mark.parametrize("way", WAYS)
def test_code_that_skips_equal_calls_spawns_once_despite_a_cleanup(app, sandbox, done, mail, way, where):
    calls = count()

    def work() -> None:
        WAYS[way](app, mail)
        WAYS[way](app, mail)
        if next(calls) < 2:
            raise ConnectionError

    def in_step(ctx: Context) -> None:
        ctx.step("work", work)

    async def in_async_step(ctx: AsyncContext) -> None:
        await ctx.step("work", work)

    handle = app.task(
        {"plain": work, "step": in_step, "async step": in_async_step}[where], repeat_spawns=False
    ).spawn()
    sandbox.advance(seconds=2)
    app.engine.cleanup(ttl=timedelta(seconds=1))
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", ["a", "a"])


@pytest.mark.parametrize("store", ["app.db", "other.db"])
def test_a_task_of_another_application_is_spawned_once_in_each_round(app, sandbox, done, store):
    other = Dura(store, name="other")
    mail = other.task(name="mail")(lambda: done.append("mail"))
    sandbox.add(other)

    @app.task
    def job(ctx: Context, rounds: int) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(ctx.spawn, mail).result()
        ctx.sleep("pause", 1)
        if rounds > 1:
            ctx.restart(rounds - 1)

    job.spawn(2)
    sandbox.advance(minutes=1)
    assert done == ["mail"] * 2


def test_cleanup_keeps_a_task_that_a_live_one_has_found_by_its_key(app, sandbox, mail):
    @app.task
    def job(ctx: Context) -> str:
        shared = mail.options(key="shared").spawn("a")
        ctx.sleep("month", timedelta(days=30))
        return shared.result()

    mail.options(key="shared").spawn("a")
    handle = job.spawn()
    sandbox.advance(days=10)
    app.engine.cleanup(ttl=timedelta(days=7))
    sandbox.advance(days=30)
    assert handle.result() == "a"
    app.engine.cleanup(ttl=timedelta(days=7))
    assert app.engine.task_counts_by_state() == {}


def test_results_of_a_map_follow_items_that_have_moved_even_if_children_restart(app, sandbox):
    items = ["a", "b", "c"]

    @app.task
    def shout(ctx: Context, item: str) -> str:
        if item == "b":
            raise GiveUp("no")
        return item if item.isupper() else ctx.restart(item.upper())

    @app.task
    def job(ctx: Context) -> list:
        ended = ctx.try_map("shout", shout, items)
        ctx.sleep("pause", 1)
        return [*ended.results, ended.failures[0].index]

    handle = job.spawn()
    sandbox.drain()
    items[:] = "cab"
    sandbox.advance(seconds=1)
    assert handle.result() == ["C", "A", 2]


@pytest.mark.parametrize(
    ("earlier", "items", "pairs"),
    [
        ("aab", "aba", {0: 0, 1: 2, 2: 1}),
        ("ab", "cba", {1: 1, 2: 0}),
        ([10, 11], [20, 21], {}),
        ([("a", 1), ("b", 2)], [("b", 3), ("a", 4)], {}),
        ([{"x": 1, "y": 2}, {}], [{}, {"y": 2, "x": 1}], {0: 1, 1: 0}),
        ("abc", "bcd", {0: 1, 1: 2}),
        ([(0, "a"), (1, "b")], [(0, "b"), (1, "a")], {}),
    ],
)
def test_only_equal_items_are_matched(earlier, items, pairs):
    assert (
        match_items(list(map(json.dumps, earlier)), list(map(json.dumps, items)), lambda each: each) == pairs
    )


def test_a_task_that_is_spawned_by_name_gets_undo_limit_and_deadline(app, sandbox, done):
    @app.task(limit=Limit("shop"), deadline=60)
    def order(ctx: Context, number: int) -> None:
        ctx.step("charge", done.append, number)
        ctx.on_failure("refund", done.append, -number)
        ctx.wait_for_event("never")

    for number in (1, 2):
        app.engine.spawn_task(name="order", params={"number": number})
        sandbox.advance(seconds=10)
    assert done == [1]
    sandbox.advance(minutes=1)
    assert done == [1, -1, 2, -2]


def test_explicit_options_of_a_spawn_by_name_win(app, sandbox, done):
    began = sandbox.now

    def fail() -> None:
        done.append((sandbox.now - began).total_seconds())
        raise ConnectionError("away")

    @app.task(ask_before_undo=False)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ctx.step("ship", fail)

    retry = RetryStrategy(kind="fixed", base_seconds=100, jitter_factor=0)
    ref = app.engine.spawn_task(name="order", params={}, max_attempts=2, retry=retry)
    sandbox.advance(hours=1)
    assert done == [0, 100, "refund"]
    with pytest.raises(TaskFailed, match="away"):
        order.handle(ref.task_id).result()


@pytest.mark.parametrize("pages", [["a", "b", ""], ["ab", "cd", ""]])
def test_a_step_that_spawns_other_tasks_in_its_next_attempt_does_not_lose_them_in_silence(
    app, sandbox, mail, done, pages
):
    left = iter(pages)

    def send() -> None:
        if [mail.spawn(user) for user in next(left)]:
            raise ConnectionError

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("send", send)

    handle = job.spawn()
    sandbox.advance(minutes=1)
    assert (handle.status(), done) == ("completed", list("".join(pages)))
