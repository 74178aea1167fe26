"""Spawns and messages from the processes that a task forks."""

import json
import multiprocessing
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial

import pytest

from dura import AsyncContext, Context, RetryAfter, Step
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = [pytest.mark.slow, pytest.mark.posix(reason="Windows has no fork")]

PLACES = ["step", "async step", "between steps", "no context"]


def in_fork(*calls):
    """Make the calls in one forked process. Unlike a pool, this leaves no doubt about who gets an item."""
    process = multiprocessing.get_context("fork").Process(target=lambda: [call() for call in calls])
    process.start()
    process.join(60)
    code = process.exitcode
    process.kill()
    process.join()
    process.close()
    assert code == 0


def run(app, *attempts, place="step"):
    """Run a task that calls one of the functions in each attempt. Return its id."""
    left = []

    def work():
        left.pop(0)()
        if left:
            raise RetryAfter(0)

    def in_step(ctx: Context):
        ctx.step(Step("work", attempts=1), work)

    async def in_async_step(ctx: AsyncContext):
        await ctx.step(Step("work", attempts=1), work)

    def between_steps(ctx: Context):
        work()

    function = dict(zip(PLACES, [in_step, in_async_step, between_steps, work], strict=True))[place]
    task = app.task(function, name="campaign", attempts=1)
    with app.workers(1, queues=["default"]):
        left.extend(attempts)
        (handle := task.spawn()).result(120)
    return handle.task_id


@pytest.fixture
def mail(real):
    @real.task(name="mail", queue="later")
    def mail(customer: int, template: str = "", at: float = 0) -> None: ...

    return mail


@pytest.fixture
def inbox(real):
    @real.task(name="inbox", queue="later")
    def inbox(ctx: Context) -> None: ...

    return inbox.spawn()


def customers(app):
    return sorted(each.params["customer"] for each in app.find(name="mail"))


def messages(path):
    return sorted(json.loads(value) for (value,) in rows(path, "SELECT value FROM dura_messages"))


@pytest.mark.parametrize("place", PLACES)
def test_without_repeat_spawns_each_spawn_of_the_forks_and_their_parent_is_one_child(real, mail, place):
    real.repeat_spawns = False

    def work():
        mail.spawn(1)
        in_fork(partial(mail.spawn, 1), partial(mail.spawn, 2))
        in_fork(partial(mail.spawn, 1), partial(in_fork, partial(mail.spawn, 1)))
        mail.spawn(2)

    parent = run(real, work, work, place=place)
    assert customers(real) == [1, 1, 1, 1, 2, 2]
    assert {each.parent_id for each in real.find(name="mail")} == {parent}


@pytest.mark.parametrize("repeats", [False, True])
@pytest.mark.parametrize("place", PLACES)
def test_no_call_of_the_forks_is_taken_for_that_of_another_process(real, path, mail, inbox, place, repeats):
    real.repeat_spawns = repeats

    def calls():
        mail.spawn(1), inbox.send(1)

    run(
        real, lambda: (calls(), in_fork(calls), in_fork(calls, partial(in_fork, calls)), calls()), place=place
    )
    assert (customers(real), messages(path)) == ([1] * 5, [1] * 5)


@pytest.mark.parametrize("place", PLACES)
def test_a_retried_fork_makes_its_calls_again(real, path, mail, inbox, place):
    work = partial(in_fork, partial(mail.spawn, 1), partial(inbox.send, 1))
    run(real, work, work, place=place)
    assert (customers(real), messages(path)) == ([1, 1], [1, 1])


def test_a_fork_that_spawns_what_its_parent_has_spawned_causes_no_warning(real, mail, caplog):
    def spawn():
        mail.spawn(1)
        assert "repeat_spawns" not in caplog.text

    run(real, lambda: (spawn(), in_fork(spawn)))
    assert customers(real) == [1, 1]


def test_a_fork_sends_a_message_that_its_parent_has_sent_meanwhile(real, path, inbox):
    def work():
        sent = multiprocessing.get_context("fork").Event()
        process = multiprocessing.get_context("fork").Process(target=lambda: sent.wait(60) and inbox.send(1))
        process.start()
        inbox.send(1)
        sent.set()
        process.join()

    run(real, work)
    assert messages(path) == [1, 1]


def test_without_repeat_spawns_a_retried_fork_spawns_only_its_new_work(real, mail):
    real.repeat_spawns = False

    def batch(*numbers):
        return partial(in_fork, lambda: [mail.spawn(each) for each in numbers])

    run(real, batch(1, 2), batch(3, 1, 1))
    assert customers(real) == [1, 1, 2, 3]


def test_calls_with_keys_happen_once_in_whichever_fork_and_cause_no_warning(real, path, mail, inbox, caplog):
    def deal(*numbers):
        for each in numbers:
            key = f"customer {each}"
            in_fork(partial(mail.options(key=key).spawn, each), partial(inbox.send, each, key=key))

    run(real, partial(deal, 1, 2), partial(deal, 2, 1))
    assert (customers(real), messages(path)) == ([1, 2], [1, 2])
    assert "repeat_spawns" not in caplog.text


@pytest.mark.parametrize("place", ["step", "between steps"])
def test_a_fork_spawns_while_another_thread_of_its_parent_is_in_a_spawn(real, mail, place):
    entered, forked = threading.Event(), threading.Event()

    class Hooks:
        def spawning(self, spawn):
            if spawn.name == "mail" and not entered.is_set():
                entered.set()
                wait_until(forked.is_set, within=120)
            yield

    def work():
        with ThreadPoolExecutor(1) as threads:
            other = threads.submit(copy_context().run, mail.spawn, 1)
            wait_until(entered.is_set)
            try:
                in_fork(partial(mail.spawn, 2))
            finally:
                forked.set()
            other.result()

    real.hook(Hooks())
    run(real, work, place=place)
    assert customers(real) == [1, 2]
