"""A message that one version of the code has set aside, and another can read."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, StoreBusy
from dura.app.definitions.code_checksums import checksum_of
from dura.store.waits import messages
from dura.workers.background.periodic_jobs import Offering
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

Old = Literal["renew", "cancel"]
New = Literal["renew", "cancel", "pause"]


def version(kind, command, rounds=1, timeout=None, path="app.db"):
    """A task that receives some commands, in a new version of the program."""

    @task_of(Dura(path), kind, name="subscription")
    async def subscription(ctx: AsyncContext) -> list[object]:
        return [
            await ctx.receive(f"command {n}", command, timeout=timeout, default="") for n in range(rounds)
        ]

    return subscription


def engine_of(task):
    return task.definition.app.engine


def deploy(sandbox, task):
    sandbox.add(task.definition.app)
    return sandbox.drain()


def refused(sandbox, task, *sent):
    handle = task.spawn()
    for message in sent:
        handle.send(message, key=str(message))
    sandbox.drain()
    assert handle.status() == "sleeping"
    return handle


def states(task):
    sql = "SELECT CASE WHEN read_at IS NULL THEN 'unread' WHEN refusal IS NULL THEN 'read' ELSE 'set aside' END FROM dura_messages"
    rows = engine_of(task).database.read(lambda store: store.execute(f"{sql} ORDER BY number").fetchall())
    return [state for (state,) in rows]


# --- which receive takes it -------------------------------------------------------------------------------------------


@both_kinds
def test_new_code_gets_the_message_without_an_attempt_and_its_key_stays_in_use(sandbox, kind):
    old = version(kind, Old)
    handle = refused(sandbox, old, "nonsense", "pause")
    deploy(sandbox, version(kind, New))
    assert (handle.result(), handle.info().attempts) == (["pause"], 1)
    assert states(old) == ["set aside", "read"]
    assert not handle.send("pause", key="pause")


@both_kinds
def test_it_comes_after_what_was_read_meanwhile_and_before_what_is_unread(sandbox, kind):
    handle = refused(sandbox, version(kind, Old, 3), "pause", "renew")
    handle.send("cancel")
    deploy(sandbox, version(kind, New, 3))
    assert handle.result() == ["renew", "pause", "cancel"]


@both_kinds
def test_a_receive_takes_what_one_that_has_timed_out_has_set_aside(sandbox, kind):
    handle = refused(sandbox, version(kind, Old, 2, timeout=10), "pause")
    sandbox.advance(seconds=15)
    deploy(sandbox, version(kind, New, 2, timeout=10))
    assert handle.result() == ["", "pause"]


@both_kinds
def test_code_that_cannot_read_it_either_keeps_the_deadline_and_the_offer(sandbox, kind):
    handle = refused(sandbox, version(kind, Old, 2, timeout=10), "pause")
    sandbox.advance(seconds=6)
    assert deploy(sandbox, version(kind, Literal["renew"], 2, timeout=10)) == 1
    assert sandbox.advance(seconds=4) == 1
    deploy(sandbox, version(kind, New, 2, timeout=10))
    assert handle.result() == ["", "pause"]


@both_kinds
@pytest.mark.parametrize("later", [Old, New], ids=["same code", "new code"])
def test_a_later_receive_of_another_type_never_gets_it(sandbox, kind, later):
    def survey(command):
        @task_of(Dura("app.db"), kind, name="survey")
        async def survey(ctx: AsyncContext) -> list[str]:
            return [await ctx.receive("command", command), await ctx.receive("reason", str)]

        return survey

    handle = refused(sandbox, survey(Old), "pause", "cancel")
    deploy(sandbox, survey(later))
    handle.send("too dear")
    assert handle.result() == ["cancel", "too dear"]


def order_of_at_most(limit):
    @dataclass
    class Order:
        amount: int

        def __post_init__(self):
            if self.amount > limit:
                raise ValueError("too much")

    return Order


def test_a_loosened_validator_is_enough(sandbox):
    def shop(order):
        @Dura("app.db").task(name="shop")
        def shop(ctx: Context) -> int:
            return ctx.receive("order", order).amount

        return shop

    handle = refused(sandbox, shop(order_of_at_most(10)), {"amount": 50})
    deploy(sandbox, shop(order_of_at_most(100)))
    assert handle.result() == 50


def test_an_offer_ends_after_a_week(sandbox):
    handle = refused(sandbox, version("ordinary", Old), "pause")
    sandbox.advance(days=7, seconds=1)
    assert deploy(sandbox, version("ordinary", New)) == 0
    handle.send("renew")
    assert handle.result() == ["renew"]


def test_a_message_that_a_release_has_set_aside_is_not_offered(sandbox):
    old = version("ordinary", Old)
    handle = refused(sandbox, old, "pause")
    as_before = "UPDATE dura_messages SET refused_by = NULL, offered_until = NULL, wake_at = NULL"
    engine_of(old).database.write(lambda tx: tx.execute(as_before))
    assert deploy(sandbox, version("ordinary", New)) == 0
    handle.send("renew")
    assert handle.result() == ["renew"]


def test_concurrent_receives_get_one_each_and_a_cancelled_one_takes_none(sandbox):
    def racing(command):
        @Dura("app.db").task(name="racing")
        async def racing(ctx: AsyncContext) -> list[str]:
            both = [asyncio.create_task(ctx.receive(name, command)) for name in "ab"]
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            found = [each.result() for each in both if not each.cancel()]
            return found + [await ctx.receive(f"rest {n}", command) for n in range(3 - len(found))]

        return racing

    handle = refused(sandbox, racing(int), "one", "two", "three")
    deploy(sandbox, racing(str))
    assert handle.result() == ["one", "two", "three"]


@both_kinds
def test_a_run_that_cannot_read_the_offers_is_repeated(sandbox, kind, monkeypatch):
    handle = refused(sandbox, version(kind, Old), "pause")

    def fail_once(*_, **__):
        monkeypatch.undo()
        raise StoreBusy("locked")

    monkeypatch.setattr(messages, "on_offer", fail_once)
    deploy(sandbox, version(kind, New))
    sandbox.advance(seconds=10)
    assert handle.result() == ["pause"]


# --- restart and requeue ----------------------------------------------------------------------------------------------


@both_kinds
def test_the_receive_of_a_later_round_gets_it(sandbox, kind, done):
    def loop(command):
        @task_of(Dura("app.db"), kind, name="loop")
        async def loop(ctx: AsyncContext, turn: int = 0) -> None:
            done.append(await ctx.receive("next", command))
            await ctx.restart(turn + 1)

        return loop

    refused(sandbox, loop(Old), "pause", "renew")
    deploy(sandbox, loop(New))
    assert done == ["renew", "pause"]


@pytest.mark.parametrize("second", [New, Literal["pause", "cancel"], str], ids=["more", "others", "any text"])
def test_a_function_that_chooses_the_type_by_its_arguments_gets_no_old_message(sandbox, second):
    def machine():
        @Dura("app.db").task(name="machine")
        def machine(ctx: Context, is_active: bool = False) -> str:
            command = ctx.receive("next", second if is_active else Old)
            return command if is_active else ctx.restart(True)

        return machine

    handle = refused(sandbox, machine(), "pause", "renew")
    deploy(sandbox, machine())
    handle.send("cancel")
    assert handle.result() == "cancel"


def test_the_checksum_of_a_function_follows_its_helpers_and_the_unions_of_modules():
    def checksum(union):
        types, names = type(asyncio)("types"), {"__name__": "shop"}
        types.Command, names["types"] = union, types
        exec("def helper(ctx): ctx.receive('next', types.Command)\ndef job(ctx): helper(ctx)", names)
        return checksum_of(names["job"])

    assert checksum(Old) == checksum(Old) != checksum(New)
    assert checksum(int | str) != checksum(int | str | None)


@pytest.mark.parametrize("undoes", [False, True])
def test_a_requeued_task_gets_it_in_its_old_place(sandbox, undoes):
    def job(command):
        @Dura("app.db").task(name="job")
        def job(ctx: Context) -> str:
            if undoes:
                ctx.on_failure("undo", lambda: None)
            if (found := ctx.receive("command", command)) == "renew":
                raise GiveUp("broken")
            return found

        return job

    handle, new = job(Old).spawn(), job(New)
    handle.send("pause"), handle.send("renew")
    sandbox.drain()
    assert (handle.status(), deploy(sandbox, new)) == ("failed", 0)
    again = engine_of(new).requeue_task(handle.task_id, keep_checkpoints=False)
    assert new.handle(again.task_id).result() == "pause"


# --- waking -----------------------------------------------------------------------------------------------------------


def wakes_in_a_day(sandbox, *pools):
    """The seconds at which a task ran, while these pools looked at growing intervals."""
    start, found = sandbox.now, []
    for seconds in (0, *(5 * (2**n - 1) + late for n in range(1, 15) for late in (0, 1))):
        sandbox.now = start + timedelta(seconds=seconds)
        for pool in pools:
            pool.turn()
            found += [seconds] * sandbox.drain()
    return found


def test_a_task_is_woken_a_bounded_number_of_times_if_old_code_always_claims_it(sandbox):
    old = version("ordinary", Old)
    pools = [Offering(engine_of(old), {"subscription"}) for _ in range(2)]
    for pool in pools:
        pool.turn()
    handle = refused(sandbox, old, "pause", "nonsense")
    after_refusal = wakes_in_a_day(sandbox, *pools)
    assert after_refusal == [5, 15, 35, 75, 155, 315, 635, 1275, 2555, 5115]
    assert wakes_in_a_day(sandbox, Offering(engine_of(old), {"other"})) == []
    assert wakes_in_a_day(sandbox, Offering(engine_of(old), {"subscription"})) == [0, *after_refusal]
    assert (handle.status(), handle.info().attempts) == ("sleeping", 1)


def test_a_new_pool_wakes_all_tasks_in_batches(sandbox, monkeypatch):
    monkeypatch.setattr(messages, "OFFER_BATCH", 2)
    old = version("ordinary", Old)
    handles = [refused(sandbox, old, "pause") for _ in range(5)]
    assert deploy(sandbox, version("ordinary", New)) == 5
    assert [each.status() for each in handles] == ["completed"] * 5


def test_a_pool_that_starts_after_the_refusal_gets_the_message(ready_store):
    old, new = (version("ordinary", command, path=ready_store) for command in (Old, New))
    try:
        with old.definition.app.workers(1):
            handle = old.spawn()
            handle.send("pause")
            wait_until(lambda: states(old) == ["set aside"] and handle.status() == "sleeping")
        with new.definition.app.workers(1):
            wait_until(lambda: handle.status() == "completed")
        assert handle.result() == ["pause"]
    finally:
        engine_of(old).close(), engine_of(new).close()
