"""Tasks that a release leaves halfway. After a change here, record the stores again (record.py).

Three events divide their time. The release emits `early` two seconds after they began, and goes on working. It emits `unseen` when its
workers have gone. Today's code emits `go` five minutes later, and then lets a day pass.
"""

import asyncio
import multiprocessing
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from functools import partial
from inspect import signature
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

import dura
from dura import EventTimeout, GiveUp, Question, RetryAfter, StepFailed, TaskFailed
from releases.programs.program import (
    HAS_2_1,
    HAS_2_2,
    HAS_2_3,
    HAS_2_4,
    HAS_2_5,
    HAS_2_6,
    HAS_2_7,
    HAS_2_11,
    HAS_2_12,
    HAS_2_13,
    HAS_3_0,
    HAS_4_0,
    HAS_4_1,
    Approve,
    Calls,
    Case,
    Reject,
)
from releases.stores.world import HOUR, MIDNIGHT, VALUE, until

CASES: dict[str, Case] = {}


def case(
    before: str,
    after: str,
    *,
    only_async: bool = False,
    only_ordinary: bool = False,
    possible: bool = True,
    **more: Any,
) -> Callable[[Any], None]:
    def add(body: Any) -> None:
        for is_async in (True,) if only_async else (False, True):
            name = "async_" * is_async + body.__name__
            if possible and not (is_async and only_ordinary):
                CASES[name] = Case(body=body, is_async=is_async, before=before, after=after, **more)

    return add


case_of_2_1 = partial(case, possible=HAS_2_1)
case_of_2_2 = partial(case, possible=HAS_2_2)
case_of_2_3 = partial(case, possible=HAS_2_3)
case_of_2_4 = partial(case, possible=HAS_2_4)
case_of_2_5 = partial(case, possible=HAS_2_5)
case_of_2_6 = partial(case, possible=HAS_2_6)
case_of_2_7 = partial(case, possible=HAS_2_7)
case_of_2_11 = partial(case, possible=HAS_2_11)
case_of_2_12 = partial(case, possible=HAS_2_12)
case_of_2_13 = partial(case, possible=HAS_2_13)


@dataclass
class Invoice:
    total: Decimal
    due: datetime


sys.modules["released.cases"] = sys.modules[__name__]  # The recorded stores know the classes by this name.


class DeclinedError(Exception):
    def __init__(self, code: int) -> None:
        super().__init__(f"declined with {code}")
        self.code = code


# --- steps and waits ----------------------------------------------------------------------------------------------------


@case("invoice none plain", "send", result=[True, None, VALUE])
async def sleeping(c: Calls) -> Any:
    def write() -> Invoice:
        c.effect("invoice")
        return Invoice(Decimal("9.90"), MIDNIGHT)

    invoice = await c.step("invoice", write)
    nothing = await c.step("none", c.world.do, c.case, "none")
    value = await c.transaction("plain", lambda _: c.world.do(c.case, "plain", VALUE))
    await c.sleep("short", 1)
    await c.sleep("long", HOUR)
    await c.do("send")
    return [invoice == Invoice(Decimal("9.90"), MIDNIGHT), nothing, value]


@case("a b", "b c", spawned="killed")
async def killed_in_a_step(c: Calls) -> None:
    await c.do("a")
    await c.step("b", c.hang, "b")
    await c.do("c")


@case("", "", result=["late", "early", "unseen", "late"])
async def events(c: Calls) -> Any:
    waits = {"go": 1, "early": HOUR, "unseen": 60, "never": HOUR}
    return [await c.wait_for_event(name, str, timeout=waits[name], default="late") for name in waits]


@case("", "", result=["legal at early", "boss at go"], actions={"early": "answer legal", "go": "answer boss"})
async def half_answered(c: Calls) -> Any:
    return await c.ask_all(Question("legal", "Allowed?", str), Question("boss", "Wanted?", str, VALUE))


@case("", "", result=["nobody", "boss at unseen"], actions={"unseen": "answer boss"})
async def answered(c: Calls) -> Any:
    return [
        await c.ask("clerk", "Wanted?", str, timeout=1, default="nobody"),
        await c.ask("boss", "Wanted?", str),
    ]


@case("ready look", "look", result=["ready", "late", "shipped"])
async def polling(c: Calls) -> Any:
    def look() -> str | None:
        c.effect("look")
        return None if c.world.recording else "shipped"

    return [
        await c.poll("ready", c.effect, "ready", every=1),
        await c.poll("given up", lambda: not c.world.recording, every=1, timeout=1, default="late"),
        await c.poll("look", look, every=HOUR),
    ]


@case("charge mail1 charge mail2", "charge mail3", result="MAIL3")
async def restarted(c: Calls) -> Any:
    await c.do("charge")
    mail = await c.result(await c.spawn(c.tasks["child"], *c.items(f"mail{c.round}")))
    if c.round == 2:
        await c.upgrade()
    return mail if c.round == 3 else await c.restart(c.case, c.round + 1)


@case("old removed a b", "inserted", result="old", options={"renamed": True})
async def changed_code(c: Calls) -> Any:
    first = await (c.do("old") if c.world.recording else c.do("new", was="old"))
    for name in ("removed", "a", "b") if c.world.recording else ("b", "inserted", "a"):
        await (c.do(name, new=True) if name == "inserted" else c.do(name))
    await c.upgrade()
    return first


@case("a", "b", by_name=True, only_under="2.1.0-dev", options={"deadline": 60})
async def spawned_by_name_gains_no_deadline(c: Calls) -> None:
    await c.do("a")
    await c.upgrade()
    await c.do("b")


@case("", "a", by_name=True, only_under="2.1.0-dev", spawned="last", options={"deadline": 60})
async def spawned_by_name_and_not_begun(c: Calls) -> None:
    await c.do("a")


@case_of_2_1(
    "", "", by_name=True, spawned="last", state="failed", result="DeadlineExceeded", options={"deadline": 60}
)
async def spawned_by_name_gains_its_deadline(c: Calls) -> None:
    await c.do("a")


# --- failures -----------------------------------------------------------------------------------------------------------


@case("a b b", "b", state="failed", result="OSError")
async def two_of_three_attempts(c: Calls) -> None:
    await c.do("a")
    await c.do("b", OSError("down"), attempts=3)


@case("a a b", "b b", result="b")
async def attempts_of_two_steps(c: Calls) -> Any:
    await c.do("a", OSError("down"), times=1)
    return await c.do("b", OSError("down"), times=2, attempts=3)


@case("body body", "body", state="failed", result="OSError", options={"attempts": 3})
async def attempts_outside_steps(c: Calls) -> None:
    c.effect("body", OSError("down"))


@case("call", "call call", result="call")
async def retry_after(c: Calls) -> Any:
    return await c.do("call", RetryAfter(HOUR) if c.world.recording else OSError("down"), times=2, attempts=2)


@case("card invoice", "", result=["OSError", "declined"])
async def caught_failure(c: Calls) -> Any:
    try:
        return await c.do("card", OSError("declined"), times=1, attempts=1)
    except StepFailed as failure:
        await c.do("invoice")
        await c.upgrade()
        return [failure.kind, failure.message]


@case("caught a b b", "b b", result="b", actions={"go": "requeue"})
async def requeued_today(c: Calls) -> Any:
    with suppress(StepFailed):
        await c.do("caught", GiveUp("no"))
    await c.do("a")
    return await c.do("b", OSError("down"), times=3, attempts=2)


@case("b b", "b b", result="b", actions={"unseen": "requeue"})
async def requeued_by_the_release(c: Calls) -> Any:
    return await c.do("b", OSError("down"), times=3, attempts=2)


@case("z y x", "y x", actions={"go": "requeue y"})
async def requeued_from_a_step(c: Calls) -> None:
    await c.do("z")
    await c.do("y")
    await c.do("x", GiveUp("no"), times=1)


# --- undo steps ---------------------------------------------------------------------------------------------------------


@case("ship unpack refund", "refund release", state="failed", result="GiveUp", spawned="killed")
async def killed_in_an_undo(c: Calls) -> None:
    await c.undo("release")
    await c.on_failure("refund", c.hang, "refund")
    await c.undo("unpack")
    await c.do("ship", GiveUp("no"))


@case("charge unpack refund", "refund", state="cancelled", actions={"early": "cancel"})
async def undo_between_attempts(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund", OSError("down"), times=1)
    await c.undo("unpack")
    await c.upgrade()


@case("ship refund release", "refund", state="failed", result="GiveUp", actions={"go": "requeue"})
async def failed_undo(c: Calls) -> None:
    await c.undo("release")
    await c.undo("refund", GiveUp("closed"), times=1)
    await c.do("ship", GiveUp("no"))


async def _charge_and_wait(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund")
    await c.wait_for_event("never")


@case("charge", "refund", state="cancelled", actions={"unseen": "cancel"})
async def cancelled_by_the_release(c: Calls) -> None:
    await _charge_and_wait(c)


@case("charge endless", "refund", state="cancelled", actions={"go": "cancel"}, in_order=False)
async def cancelled_today(c: Calls) -> None:
    await c.spawn(c.tasks["child"], *c.items("endless"))
    await _charge_and_wait(c)


@case("charge", "refund", state="failed", result="DeadlineExceeded", options={"deadline": HOUR})
async def deadline(c: Calls) -> None:
    await _charge_and_wait(c)


# --- children -----------------------------------------------------------------------------------------------------------


def same_job(c: Calls) -> Any:
    """The task `child`, after the upgrade step for a spawn whose arguments change."""
    child = c.tasks["child"]
    return child.options(by_position=True) if "by_position" in signature(child.options).parameters else child


@case("a", "", result="A")
async def lone_spawn_with_changed_arguments(c: Calls) -> Any:
    child = await c.spawn(same_job(c), *c.items("a" if c.world.recording else "b"))
    await c.upgrade()
    return await c.result(child)


@case("a slow b", "", result=["A", "SLOW", "B"], in_order=False)
async def keyed_and_scoped_spawns(c: Calls) -> Any:
    children = [await c.spawn(c.tasks["child"].options(key=item), item) for item in c.items("a slow")]
    c.ctx = c.ctx.scope("extra")
    return list(await c.gather(*children, await c.spawn(c.tasks["child"], *c.items("b"))))


@case("slow remind", "", result=["remind", "SLOW"])
async def result_after_a_timeout(c: Calls) -> Any:
    child = await c.spawn(c.tasks["child"], *c.items("slow"))
    try:
        return await c.result(child, 1)
    except EventTimeout:
        return [await c.do("remind"), await c.result(child)]


@case("bad", "", result="out of stock")
async def failed_child(c: Calls) -> Any:
    try:
        return await c.result(await c.spawn(c.tasks["child"], *c.items("bad")))
    except TaskFailed as failure:
        await c.upgrade()
        return failure.message


@case("slow a", "", result=["SLOW", "A"], in_order=False)
async def waiting_map(c: Calls) -> Any:
    return list(await c.map("all", c.tasks["child"], c.items("slow a")))


@case("", "b a b c", result=["B", "A", "B", "C"], in_order=False, spawned="killed")
async def half_spawned_map(c: Calls) -> Any:
    return list(await c.map("all", c.tasks["child"], c.items("b a b c")))


@case("bad a", "", result=[["A"], [0]], in_order=False)
async def ended_map_with_a_changed_item(c: Calls) -> Any:
    outcomes = await c.try_map("all", same_job(c), c.items("bad a" if c.world.recording else "bad b"))
    await c.upgrade()
    return [list(outcomes.results), [failure.index for failure in outcomes.failures]]


@case("enter", "leave enter leave")
async def limit(c: Calls) -> None:
    await c.map("all", c.tasks["limited"], [c.case, c.case])


# --- branches of async functions ----------------------------------------------------------------------------------------


async def _race(c: Calls, **calls: Any) -> Any:
    """Cancel the losers, and act on the winner before and after the upgrade."""
    branches = {asyncio.ensure_future(call): name for name, call in calls.items()}
    done, losers = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
    for loser in losers:
        loser.cancel()
    winner = next(name for branch, name in branches.items() if branch in done)
    await c.do(f"{winner}-won")
    await c.sleep("rest", HOUR)
    return winner


async def _slowly(c: Calls, name: str, seconds: float) -> str:
    """Takes time only under the release, so it would win if it ran again."""
    c.effect(name)
    await asyncio.sleep(seconds * c.world.recording)
    return name


@case("event-won", "", result="event", only_async=True)
async def event_beat_sleep(c: Calls) -> Any:
    return await _race(c, sleep=c.sleep("patience", 60), event=c.wait_for_event("early"))


@case("sleep-won", "", result="sleep", only_async=True)
async def sleep_beat_event(c: Calls) -> Any:
    return await _race(c, event=c.wait_for_event("unseen"), sleep=c.sleep("patience", 1))


@case("", "event-won", result="event", only_async=True)
async def race_that_no_worker_saw(c: Calls) -> Any:
    return await _race(c, sleep=c.sleep("patience", 60), event=c.wait_for_event("unseen"))


@case("a b b-won", "", result="b", only_async=True, in_order=False)
async def step_beat_cancelled_step(c: Calls) -> Any:
    return await _race(c, a=c.step("a", _slowly, c, "a", HOUR), b=c.step("b", _slowly, c, "b", 0.5))


@case("b b-won a", "", result="b", only_async=True)
async def step_beat_thread_that_finished(c: Calls) -> Any:
    def block() -> None:
        time.sleep(2 * c.world.recording)
        c.effect("a")

    return await _race(c, a=c.step("a", block), b=c.step("b", _slowly, c, "b", 0.5))


@case("a b c", "", result=["c", "a", "b"], only_async=True, in_order=False)
async def as_completed(c: Calls) -> Any:
    steps = [c.step(name, _slowly, c, name, seconds) for name, seconds in {"a": 1, "b": 2, "c": 0}.items()]
    order = [await step for step in asyncio.as_completed(steps)]
    await c.upgrade()
    return order


@case("a b b", "b", result=["a", "b", "go"], only_async=True, in_order=False)
async def gather(c: Calls) -> Any:
    return await asyncio.gather(c.do("a"), c.do("b", OSError("down"), times=2), c.wait_for_event("go"))


@case("a1 b1 a2", "b2", result=["a2", "b2"], only_async=True, in_order=False)
async def task_group(c: Calls) -> Any:
    async def branch(name: str, event: str) -> Any:
        await c.do(f"{name}1")
        await c.wait_for_event(event)
        return await c.do(f"{name}2")

    async with asyncio.TaskGroup() as group:
        branches = [group.create_task(branch("a", "early")), group.create_task(branch("b", "go"))]
    return [each.result() for each in branches]


@case("a b", "undo-a undo-b", state="cancelled", actions={"go": "cancel"}, only_async=True, in_order=False)
async def undo_of_branches(c: Calls) -> None:
    async def branch(name: str) -> None:
        await c.do(name)
        await c.undo(f"undo-{name}")
        await c.wait_for_event(f"never {name}")

    await asyncio.gather(branch("a"), branch("b"))


# --- rates, debouncing, metadata and notices ------------------------------------------------------------------------------


@case_of_2_1("a", "b")
async def rate_of_a_step(c: Calls) -> None:
    for name in ("a", "b"):
        await c.do(name, rate=dura.Rate(c.case, 1, per=HOUR))


@case_of_2_1("call", "call")
async def rate_of_a_task(c: Calls) -> None:
    await c.map("all", c.tasks["rated"], [c.case, c.case])


@case_of_2_1("", "third")
async def debouncing(c: Calls) -> None:
    first = await c.spawn(c.tasks["debounced"], c.case, "first")
    await c.spawn(c.tasks["debounced"], c.case, "second")
    await c.upgrade()
    await c.spawn(c.tasks["debounced"], c.case, "third")
    await c.result(first)


@case_of_2_1("", "acme acme")
async def metadata(c: Calls) -> None:
    await c.result(await c.spawn(c.tasks["tenant"].options(meta={"tenant": "acme"}), c.case, 2))


@case_of_2_1("ship notice", "ship-GiveUp", state="failed", result="GiveUp")
async def noticed(c: Calls) -> None:
    await c.do("ship", GiveUp("no"))


# --- messages and streams -----------------------------------------------------------------------------------------------


@case_of_2_1("", "", result=["a", "b"], actions={"early": "send a", "go": "send a b"})
async def waiting_receive(c: Calls) -> Any:
    return [await c.receive(name, str) for name in ("first", "second")]


@case_of_2_1("", "", result=["a", "x", "b", "c"], actions={"early": "send a b other/x", "go": "send c"})
async def unread_messages(c: Calls) -> Any:
    first = await c.receive("first")
    await c.upgrade()
    return [
        first,
        await c.receive("other", topic="other"),
        await c.receive("second"),
        await c.receive("third"),
    ]


@case_of_2_1("", "", result="a", actions={"unseen": "send a"})
async def message_that_no_worker_saw(c: Calls) -> Any:
    return await c.receive("first", timeout=60, default="late")


@case_of_2_1("", "", result="late", actions={"early": "send nonsense"})
async def message_set_aside(c: Calls) -> Any:
    return await c.receive("amount", int, timeout=HOUR, default="late")


@case_of_2_1("a", "b c", actions={"early": "send a", "unseen": "send b", "go": "send a c"}, shown="a b c")
async def conversation_with_restarts(c: Calls) -> Any:
    c.say([await c.do(await c.receive("next"))])
    return None if c.round == 3 else await c.restart(c.case, c.round + 1)


@case_of_2_1("x", "x", result=["a", "b"], actions={"early": "send a b", "go": "requeue second"})
async def message_given_back_by_a_requeue(c: Calls) -> Any:
    received = [await c.receive(name) for name in ("first", "second")]
    await c.do("x", GiveUp("no"), times=1)
    return received


@case_of_2_1("cut", "cut", spawned="killed", shown="hello a b half whole bye")
async def half_published_step(c: Calls) -> None:
    def answer() -> None:
        c.say(["half"])
        handle = c.tasks[c.case].handle(c.ctx.task_id)
        until(lambda: "half" in [item.value for item in handle.stream(follow=False)])
        c.hang("cut")
        c.say(["whole"])

    c.say(["hello"])
    await c.step("finished", c.say, ["a", "b"])
    await c.step("answer", answer)
    c.say(["bye"])


@case_of_2_2("", "", result="nonsense", actions={"early": "send nonsense"})
async def message_offered_to_changed_code(c: Calls) -> Any:
    return await c.receive("amount", int if c.world.recording else int | str, timeout=HOUR, default="late")


# --- patches ------------------------------------------------------------------------------------------------------------


async def _bill_twice(c: Calls, *, is_deployed: bool) -> None:
    """A deploy adds a fee before each bill. The upgrade comes between the bills."""
    for month in (1, 2):
        if is_deployed and c.ctx.patched(f"fee {month}"):
            await c.do(f"fee{month}")
        await c.do(f"bill{month}")
        if month == 1:
            await c.wait_for_event("early")  # So that the release replays the first month.
            await c.upgrade()


@case_of_2_2("fee1 bill1", "fee2 bill2")
async def patched_from_the_start(c: Calls) -> None:
    await _bill_twice(c, is_deployed=True)


@case_of_2_2("bill1", "fee2 bill2")
async def patched_under_the_release(c: Calls) -> None:
    await _bill_twice(c, is_deployed=c.world.now() > MIDNIGHT)


@case_of_2_2("bill1", "fee2 bill2")
async def patched_today(c: Calls) -> None:
    await _bill_twice(c, is_deployed=not c.world.recording)


# --- steps that are called once, and results that people give -------------------------------------------------------------


@case_of_2_2("charge", "ship", result="charge")
async def once_and_finished(c: Calls) -> Any:
    charge = await c.do("charge", once=True)
    await c.upgrade()
    await c.do("ship")
    return charge


@case_of_2_2("charge", "", result="found at go", spawned="killed", actions={"go": "resolve"})
async def once_and_killed(c: Calls) -> Any:
    def charge() -> str:
        c.hang("charge")
        return "charged again"

    return await c.step(dura.Step("charge", once=True), charge)


@case_of_2_2("charge", "", result="found at go", actions={"go": "resolve"})
async def once_and_in_doubt(c: Calls) -> Any:
    return await c.do("charge", OSError("no answer"), once=True)


@case_of_2_2("charge", "ship", result="given at unseen", actions={"unseen": "give charge"})
async def result_given_under_the_release(c: Calls) -> Any:
    charge = await c.do("charge", RetryAfter(HOUR))
    await c.do("ship")
    return charge


@case_of_2_2("charge", "ship", result="given at go", actions={"go": "give charge"})
async def result_given_today(c: Calls) -> Any:
    charge = await c.do("charge", OSError("down"), attempts=1)
    await c.do("ship")
    return charge


# --- blocks, causes and the options of 2.2 --------------------------------------------------------------------------------


@case_of_2_2("build unlock", "stop report")
async def one_block_left_and_one_open(c: Calls) -> None:
    await c.in_block("unlock", partial(c.do, "build"))
    await c.in_block("stop", c.upgrade)
    await c.do("report")


@case_of_2_2("charge", "refund stop", state="cancelled", actions={"go": "cancel"})
async def cancelled_in_a_block(c: Calls) -> None:
    await c.in_block("stop", partial(_charge_and_wait, c))


@case_of_2_2("card", "", result=[True, "declined with 51", 51])
async def cause_of_a_failure(c: Calls) -> Any:
    try:
        return await c.do("card", DeclinedError(51), attempts=1)
    except StepFailed as failure:
        await c.upgrade()
        cause = failure.__cause__
        return [type(cause) is DeclinedError, str(cause), getattr(cause, "code", None)]


@case_of_2_2("", "", spawned="crashing", state="failed", result="PoisonRun", options={"crashes": 2})
async def last_crash(c: Calls) -> None:
    """The release has counted the first death, and today's code finds the second."""
    await c.do("a")


@case_of_2_2("", "a", spawned="crashing", options={"crashes": 3})
async def one_crash_left(c: Calls) -> None:
    await c.do("a")


@case_of_2_2("a b", "b", spawned="killed", options={"crashes": 1})
async def crash_among_other_tasks(c: Calls) -> None:
    """Such a death is blamed on nobody."""
    await c.do("a")
    await c.step("b", c.hang, "b")


@case_of_2_2("enter enter", "resume resume leave leave")
async def limit_of_running_tasks(c: Calls) -> None:
    await c.map("all", c.tasks["fair"], [c.case, c.case])


@case_of_2_2("a", "", options={"retention": "30d"})
async def own_retention(c: Calls) -> None:
    await c.do("a")
    await c.upgrade()


# --- what 2.3 stores for cancellations and requeues -----------------------------------------------------------------------

AFTER_AN_HOUR = dura.RetryStrategy(kind="fixed", base_seconds=HOUR)


@case_of_2_3(
    "endless slow",
    "",
    result=["SLOW", "cancelled"],
    in_order=False,
    actions={"unseen": "cancel", "go": "revive"},
)
async def child_dropped_on_purpose_stays_cancelled(c: Calls) -> Any:
    dropped, needed = [
        await c.spawn(c.tasks["child"].options(key=item), item) for item in c.items("endless slow")
    ]
    await c.wait_for_event("early")
    await c.step("drop", dropped.cancel)
    return [await c.result(needed), await c.step("look", lambda: str(dropped.status()))]


@case_of_2_3("enter", "leave", state="cancelled", actions={"unseen": "cancel alone"})
async def cancelled_without_its_child(c: Calls) -> None:
    await c.result(await c.spawn(c.tasks["limited"], c.case))


@case_of_2_3(
    "enter release",
    "leave release",
    state="cancelled",
    in_order=False,
    actions={"early": "cancel", "go": "cancel"},
)
async def child_of_an_undo_step_is_spared(c: Calls) -> None:
    """The task is still undoing its steps when it is cancelled for the second time."""
    release = dura.Step("release", retry=AFTER_AN_HOUR)
    await c.on_failure(release, c.effect, "release", OSError("down"), 1)
    await c.on_failure("refund", c.tasks["limited"].spawn, c.case)
    await c.wait_for_event("never")


@case_of_2_3(
    "charge stop",
    "stop",
    result="found at go",
    actions={"early": "cancel", "unseen": "replace", "go": "resolve"},
    possible_in_3=False,
)
async def once_in_a_replaced_task(c: Calls) -> Any:
    charge = await c.do("charge", once=True)
    await c.in_block("stop", c.upgrade)
    return charge


async def _minute_after_an_hour(c: Calls) -> Any:
    """Returns 61 if the sleep keeps its end, and 70 if the requeue at `go` begins it again."""
    await c.sleep("rest", HOUR)
    return await c.step("minute", lambda: c.world.seconds // 60)


@case_of_2_3("", "", result=61, actions={"early": "cancel", "go": "requeue"})
async def sleep_of_a_cancelled_task(c: Calls) -> Any:
    return await _minute_after_an_hour(c)


@case_of_2_3("x", "x", result=61, actions={"go": "requeue"}, only_async=True)
async def sleep_beside_a_failed_step(c: Calls) -> Any:
    async with asyncio.TaskGroup() as group:
        minute = group.create_task(_minute_after_an_hour(c))
        await c.wait_for_event("early")
        await c.do("x", GiveUp("no"), times=1)
    return minute.result()


@case_of_2_3("a b", "b", actions={"unseen": "requeue"})
async def patched_after_a_requeue(c: Calls) -> None:
    await c.do("a")
    if not c.world.recording and c.ctx.patched("fee"):
        await c.do("fee")
    await c.do("b", GiveUp("no"), times=1)


# --- payloads, failure paths, discrepancies and lines of 2.3 --------------------------------------------------------------


@case_of_2_3("", "", result="late")
async def typed_event(c: Calls) -> Any:
    """The script in command_lines.py emits this event."""
    return await c.wait_for_event("amount", int, timeout=HOUR, default="late")


@case_of_2_3("", "", result="given at go", actions={"go": "give early"})
async def unfit_payload(c: Calls) -> Any:
    return await c.wait_for_event("early", Literal["given at go"])


@case_of_2_3("delayed", "shipped", result="SHIPPED", options={"retry": AFTER_AN_HOUR})
async def spawn_on_the_failure_path(c: Calls) -> Any:
    try:
        if c.world.recording:
            raise OSError("down")
    except OSError:
        await c.spawn(c.tasks["child"], *c.items("delayed"))
        raise
    return await c.result(await c.spawn(c.tasks["child"], *c.items("shipped")))


@case_of_2_3("card", "", result=[["call the bank"], "no answer"])
async def notes_and_context_of_a_cause(c: Calls) -> Any:
    error = DeclinedError(51)
    error.add_note("call the bank")
    error.__context__ = TimeoutError("no answer")
    try:
        return await c.do("card", error, attempts=1)
    except StepFailed as failure:
        await c.upgrade()
        return [failure.__cause__.__notes__, str(failure.__cause__.__context__)]


@case_of_2_3("a", "", result=["A"])
async def map_with_a_discrepancy(c: Calls) -> Any:
    results = await c.map("all", same_job(c), c.items("b" if c.world.now() > MIDNIGHT else "a"))
    await c.wait_for_event("early")  # So that the release replays the map.
    await c.upgrade()
    return list(results)


@case_of_2_3("", "first urgent plain", spawned="killed")
async def urgent_task_gets_the_next_slot(c: Calls) -> None:
    for name, priority in {"first": 9, "plain": 0, "urgent": 5}.items():
        await c.spawn(c.tasks["in_line"].options(priority=priority), c.case, name)
    await c.step("hang", c.world.hang, c.case)


# --- questions before undo steps, first claims and expectations of 2.4 ----------------------------------------------------

case_that_asks = partial(case_of_2_4, options={"attempts": 1, "ask_before_undo": True})


async def _charge_and_slip(c: Calls) -> None:
    """Only the release has the bug."""
    await c.do("charge")
    await c.undo("refund")
    if c.world.recording:
        raise NameError("numbr")
    await c.do("ship")


@case_that_asks("charge", "ship", actions={"go": "decide again"})
async def asking_and_resumed(c: Calls) -> None:
    await _charge_and_slip(c)


@case_that_asks("charge", "ship", actions={"unseen": "decide again"})
async def resumed_under_the_release(c: Calls) -> None:
    await _charge_and_slip(c)


@case_that_asks("charge", "refund", state="failed", result="NameError", actions={"go": "decide fail"})
async def asking_and_undone(c: Calls) -> None:
    await _charge_and_slip(c)


@case_that_asks("charge", "refund", state="cancelled", actions={"go": "cancel"})
async def asking_and_cancelled(c: Calls) -> None:
    await _charge_and_slip(c)


@case_that_asks("charge", "ship stop", actions={"go": "decide again"})
async def asking_in_a_block(c: Calls) -> None:
    await c.in_block("stop", partial(_charge_and_slip, c))


@case_that_asks("charge card", "refund", state="failed", result="GiveUp")
async def failure_on_purpose_asks_nobody(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund")
    try:
        await c.do("card", GiveUp("declined"))
    except StepFailed:
        await c.upgrade()
        raise


@case_of_2_4(
    "charge",
    "ship",
    actions={"go": "resume"},
    options={"retry": dura.RetryStrategy(kind="fixed", base_seconds=0)},
)
async def resumed_without_its_undo_steps(c: Calls) -> None:
    """The bug is above `on_failure`, so the release fails the task with `UndoFailed`."""
    await c.do("charge")
    if c.world.recording and c.world.now() > MIDNIGHT:
        raise NameError("numbr")
    await c.undo("refund")
    await c.wait_for_event("early")
    await c.do("ship")


@case_of_2_4("charge", "refund", state="cancelled", spawned="killed", actions={"unseen": "cancel"})
async def cancelled_in_its_first_step(c: Calls) -> None:
    await c.undo("refund")
    await c.step("charge", c.hang, "charge")


@case_of_2_4("", "a", spawned="last", options={"expect": dura.Expect(start_within="1m")} if HAS_2_4 else {})
async def expected(c: Calls) -> None:
    await c.do("a")


# --- wrapped failures, hidden undo steps and children of undone tasks in 2.5 ----------------------------------------------


@case_of_2_5(
    "charge ship", "ship", actions={"go": "decide again"}, options={"attempts": 1, "ask_before_undo": True}
)
async def asking_about_a_wrapped_failure(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund")
    try:
        await c.do("ship", OSError("unreachable"), times=1, attempts=1)
    except StepFailed as error:
        raise RuntimeError("not shipped") from error


@case_of_2_5(
    "charge",
    "refund",
    state="cancelled",
    actions={"early": "cancel", "go": "requeue"},
    options={
        "attempts": 2,
        "retry": dura.RetryStrategy(kind="fixed", base_seconds=0),
        "ask_before_undo": True,
    },
    possible_in_3=False,
)
async def undo_step_behind_a_bug(c: Calls) -> None:
    """No run of the release reaches `on_failure`, so the cancelled task fails with `UndoFailed`."""
    await c.do("charge")
    if c.world.recording:
        _ = {"number": 1}["numbr"]
    await c.undo("refund")
    await c.do("ship")


async def _give_up_on_a_child(c: Calls) -> None:
    """The release begins to undo the task. The last undo step, which today's code runs, notes the child's state."""
    child = await c.spawn(c.tasks["child"].options(delay=HOUR), *c.items("late"))
    await c.on_failure("look", lambda: c.effect(child.status()))
    await c.undo("refund", RetryAfter(60), times=1)
    with suppress(TimeoutError):
        await c.result(child, 1)
    raise GiveUp("too slow")


@case_of_2_5(
    "refund", "refund cancelled", state="failed", result="GiveUp", options={"undo_cancels_children": True}
)
async def undone_with_its_child(c: Calls) -> None:
    await _give_up_on_a_child(c)


@case_of_2_5("refund", "refund sleeping late", state="failed", result="GiveUp", possible_in_3=False)
async def undone_without_its_child(c: Calls) -> None:
    await _give_up_on_a_child(c)


# --- irreversible steps, keys that pass on, replies of SDKs and reruns in 2.6 ---------------------------------------------


async def _charge_and_ship(c: Calls, error: Exception | None = None) -> None:
    """Only the release has the option, so today's code depends on the stored mark."""
    await c.do("charge")
    await c.undo("refund")
    await c.do("ship", error, times=1, attempts=1, irreversible=c.world.recording)


@case_of_2_6("charge ship", "recall", state="cancelled", actions={"go": "cancel"})
async def shipped_and_cancelled(c: Calls) -> None:
    await _charge_and_ship(c)
    await c.undo("recall")
    await c.wait_for_event("never")


@case_of_2_6("charge ship recall", "recall", state="failed", result="GiveUp")
async def shipped_and_half_undone(c: Calls) -> None:
    await _charge_and_ship(c)
    await c.undo("recall", RetryAfter(60), times=1)
    raise GiveUp("no receipt")


@case_of_2_6("charge ship", "ship", actions={"go": "decide again"})
async def shipment_in_doubt_and_resumed(c: Calls) -> None:
    await _charge_and_ship(c, OSError("no reply"))


@case_of_2_6("charge ship", "refund", state="failed", result="OSError", actions={"go": "decide fail"})
async def shipment_in_doubt_and_undone(c: Calls) -> None:
    await _charge_and_ship(c, OSError("no reply"))


@case_of_2_6("", "a", spawned="successor")
async def key_passed_on(c: Calls) -> None:
    await c.do("a")


@case_of_2_6("bill", "bill", spawned="rerun", result=str(MIDNIGHT))
async def rerun_of_a_scheduled_task(c: Calls) -> Any:
    await c.do("bill")
    return str(c.ctx.scheduled_for)


class Reply(BaseModel):
    """It has the two methods by which dura recognises a model of an SDK."""

    tier: Literal["default"]

    @classmethod
    def model_construct(cls, _fields_set: set[str] | None = None, **values: Any) -> Any:
        return super().model_construct(_fields_set, **values)

    def to_dict(self, **options: Any) -> dict[str, Any]:
        return self.model_dump(**options)


@case_of_2_6("unlisted", "", result=["Reply", "unlisted"])
async def reply_that_fails_validation(c: Calls) -> Any:
    def complete() -> Reply:
        return Reply.model_construct(tier=c.effect("unlisted"))

    reply = await c.step("complete", complete)
    await c.upgrade()
    return [type(reply).__name__, reply.tier]


# --- work that is left, repeated shipments and spared replays in 2.7 ----------------------------------------


@case_of_2_7("charge ship mail", "mail", actions={"go": "requeue"})
async def failed_with_work_left(c: Calls) -> None:
    await _charge_and_ship(c)
    await c.do("mail", GiveUp("no address"), times=1)


@case_of_2_7("charge ship", "mail", actions={"early": "cancel", "go": "requeue"})
async def cancelled_with_work_left(c: Calls) -> None:
    await _charge_and_ship(c)
    await c.upgrade()
    await c.do("mail")


async def _ship_until_refused(c: Calls, *errors: Exception, attempts: int = 3) -> None:
    """The calls of `ship` raise these errors in turn, and the next call gives up."""

    def ship() -> None:
        c.effect("ship", [*errors, GiveUp("refused")][c.world.ledger[c.case].count("ship")])

    at_once = dura.RetryStrategy(kind="fixed", base_seconds=0)
    await c.do("charge")
    await c.undo("refund")
    await c.step(dura.Step("ship", attempts=attempts, retry=at_once, irreversible=True), ship)


@case_of_2_7("charge ship", "ship refund", state="failed", result="GiveUp")
async def shipment_declined(c: Calls) -> None:
    await _ship_until_refused(c, RetryAfter(60))


@case_of_2_7(
    "charge ship ship", "ship refund", state="failed", result="GiveUp", actions={"go": "decide fail if asked"}
)
async def shipment_repeated(c: Calls) -> None:
    await _ship_until_refused(c, OSError("no reply"), RetryAfter(60))


@case_of_2_7("charge ship ship refund", "", state="failed", result="GiveUp", possible_in_3=False)
async def shipment_may_have_happened(c: Calls) -> None:
    await _ship_until_refused(c, OSError("no reply"))


@case_of_2_7(
    "charge ship",
    "ship refund",
    state="failed",
    result="GiveUp",
    actions={"unseen": "decide again", "go": "decide fail"},
)
async def shipment_doubted(c: Calls) -> None:
    """The answer at `go` is refused unless today's code has asked again."""
    await _ship_until_refused(c, OSError("no reply"), attempts=1)


@case_of_2_7("body", "", state="cancelled", spawned="stopped", only_ordinary=True)
async def cancelled_without_a_replay(c: Calls) -> None:
    """An async task that is cancelled during a step is replayed."""

    def wait_for_cancellation() -> None:
        c.world.hanging.append(c.case)
        until(lambda: c.case not in c.world.hanging)

    c.effect("body")
    await c.step("wait", wait_for_cancellation)
    await c.do("mail")


# --- calls from forks in 2.11 -------------------------------------------------------------------------------


def _spawn_in_forks(c: Calls, names: str) -> None:
    """Spawn each child from a fork of its own."""
    for item in c.items(names):
        fork = multiprocessing.get_context("fork").Process(target=c.tasks["child"].spawn, args=(item,))
        fork.start()
        fork.join(60)
        fork.kill()
        fork.join()
        fork.close()


@case_of_2_11("a b", "c", in_order=False, only_ordinary=True, possible_in_3=False)
async def forks_between_steps(c: Calls) -> None:
    _spawn_in_forks(c, "a b")
    await c.upgrade()
    _spawn_in_forks(c, "c")


@case_of_2_11("a b mail", "c mail", in_order=False, possible_in_3=False)
async def forks_of_a_retried_step(c: Calls) -> None:
    def work() -> None:
        _spawn_in_forks(c, "a b" if c.world.recording else "a b c")
        c.effect("mail", RetryAfter(60), times=1)

    await c.step("work", work)


# --- classes of answers and scripts, and reruns from a step in 2.12 -----------------------------------------


@case_of_2_12("", "", result="Reject", actions={"unseen": "reject"})
async def rejected_with_an_object(c: Calls) -> str:
    return type(await c.ask("review", "Ship it?", Approve | Reject)).__name__


class ScriptError(Exception):
    pass


_ErrorInScript = type("ScriptError", (Exception,), {"__module__": "__main__"})


@case_of_2_12("charge", "", result=True)
async def error_of_a_script(c: Calls) -> bool:
    """The release runs as if this file were its script (see begin.py), and today's code imports it."""
    try:
        await c.do("charge", _ErrorInScript(), attempts=1)
    except StepFailed as failure:
        cause = failure.__cause__
    await c.upgrade()
    return isinstance(cause, ScriptError)


@case_of_2_12("charge a mail", "mail", result=["charge", "A"], actions={"unseen": "rerun mail"})
async def rerun_from_a_step(c: Calls) -> list[str]:
    charged = await c.do("charge")
    packed = await c.result(await c.spawn(c.tasks["child"], *c.items("a")))
    await c.do("mail")
    return [charged, packed]


@case_of_2_12("charge mail", "mail", state="failed", result="GiveUp", actions={"unseen": "rerun mail"})
async def failed_rerun_undoes_nothing(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund")
    await c.do("mail", None if c.world.recording else GiveUp("no address"))


# --- moves, limits of answers, and repeated spawns in 2.13 --------------------------------------------------


@case_of_2_13("", "a", spawned="last", actions={"last": "postpone"})
async def postponed(c: Calls) -> None:
    await c.do("a")


@case_of_2_13("", "", result="grant at go", actions={"go": "answer grant"})
async def asked_within_limits(c: Calls) -> str:
    return await c.ask("grant", "What is granted?", Annotated[str, Field(max_length=20)])


@case_of_2_13("a mail", "a mail", in_order=False, options={"repeat_spawns": True})
async def repeated_spawn(c: Calls) -> None:
    def work() -> None:
        c.tasks["child"].spawn(*c.items("a"))
        c.effect("mail", RetryAfter(60), times=1)

    await c.step("work", work)


@case_of_2_13("charge refund", "", state="failed", result="DeadlineExceeded", options={"deadline": 1})
async def deadline_during_a_wait(c: Calls) -> None:
    await _charge_and_wait(c)


# --- spawns and messages of code that starts again ----------------------------------------------------------

case_without_ctx = partial(case_of_2_13, has_context=False, only_ordinary=True, in_order=False)


def _spawn(c: Calls, names: str) -> None:
    for item in c.items(names):
        c.tasks["child"].spawn(item)


def _spawn_around_a_kill(c: Calls) -> None:
    """Equal calls are separate work, so `a` is due three times."""
    _spawn(c, "a a")
    c.hang("cut")
    _spawn(c, "a b")


@case_without_ctx("cut", "cut a a a b", spawned="killed", possible_in_3=False)
async def killed_fan_out(c: Calls) -> None:
    _spawn_around_a_kill(c)


@case_of_2_13("cut", "cut a a a b", spawned="killed", in_order=False, possible_in_3=False)
async def fan_out_of_a_killed_step(c: Calls) -> None:
    await c.step("fan out", _spawn_around_a_kill, c)


def _spawn_and_send_around_an_outage(c: Calls) -> None:
    listener = c.tasks["listener"].spawn(c.case)
    listener.send("hello")
    _spawn(c, "a")
    c.effect("mail", OSError("down"), times=1)
    _spawn(c, "b")
    listener.send("bye")


@case_without_ctx("hello a mail", "mail b bye", options={"retry": AFTER_AN_HOUR}, possible_in_3=False)
async def retried_fan_out(c: Calls) -> None:
    _spawn_and_send_around_an_outage(c)


@case_of_2_13("hello a mail", "mail b bye", in_order=False, possible_in_3=False)
async def fan_out_of_a_retried_step(c: Calls) -> None:
    await c.step(dura.Step("fan out", retry=AFTER_AN_HOUR), _spawn_and_send_around_an_outage, c)


@case_without_ctx(
    "hello a mail", "mail b bye", options={"attempts": 1}, actions={"go": "requeue"}, possible_in_3=False
)
async def requeued_fan_out(c: Calls) -> None:
    _spawn_and_send_around_an_outage(c)


@case_of_2_13("hello a mail", "mail b bye", in_order=False, state="failed", result="GiveUp")
async def fan_out_of_a_retried_undo_step(c: Calls) -> None:
    await c.on_failure(dura.Step("fan out", retry=AFTER_AN_HOUR), _spawn_and_send_around_an_outage, c)
    raise GiveUp("no")


@case_without_ctx("a slow", "", state="failed", result="InvalidRunState", possible_in_3=False)
async def waiting_without_a_context(c: Calls) -> list[str]:
    """The upgrade fails the task, so that it repeats nothing."""
    return [c.tasks["child"].spawn(item).result() for item in c.items("a slow b")]


@case_of_2_13("hello a b c d", "bye", result=[True, True], in_order=False, only_ordinary=True)
async def writes_between_steps(c: Calls) -> list[bool]:
    """Of these calls, some have no outcome and only a derived key."""
    child, listener = c.tasks["child"], c.tasks["listener"].spawn(c.case)
    firsts = [c.app.emit(c.case), listener.send("hello", key="greeting")]
    with c.app.transaction() as tx:
        tx.spawn(child, *c.items("a"))
    c.app.engine.spawn_task(name="child", params={"item": c.items("b")[0]})
    await c.transaction("book", lambda tx: tx.spawn(child, *c.items("c")).task_id)
    await c.step("fan out", _spawn, c, "d")
    await c.upgrade()
    listener.send("bye")
    return firsts


@case_of_2_13("a", "", result="A")
async def spawn_with_a_discrepancy(c: Calls) -> str:
    """Only the release's second execution passes another item."""
    is_changed = c.world.recording and c.world.now() > MIDNIGHT
    child = await c.spawn(same_job(c), *c.items("b" if is_changed else "a"))
    await c.wait_for_event("early")
    await c.upgrade()
    return await c.result(child)


@case_of_2_13("a x a x", "", result=["A"], actions={"early": "requeue all"})
async def map_after_a_requeue(c: Calls) -> list[str]:
    results = await c.map("all", c.tasks["child"], c.items("a"))
    await c.do("x", GiveUp("no"), times=1)
    await c.upgrade()
    return list(results)


@case_of_2_13("round1 round2", "round3", result=3)
async def restarted_child(c: Calls) -> int:
    return await c.result(await c.spawn(c.tasks["counter"], c.case, 1))


# --- further waits, pauses and stops ------------------------------------------------------------------------


@case_of_2_13("slow slow", "", result=["SLOW", "SLOW"])
async def gathering_children(c: Calls) -> list[str]:
    return list(await c.gather(*[await c.spawn(c.tasks["child"], item) for item in c.items("slow slow")]))


@case_of_2_13("slow slow", "", result=["SLOW", "SLOW"], only_async=True)
async def gathering_with_asyncio(c: Calls) -> list[str]:
    children = [await c.spawn(c.tasks["child"], item) for item in c.items("slow slow")]
    return await asyncio.gather(*(child.aresult() for child in children))


@case_of_2_13("", "", result=["late", 61])
async def polling_until_a_timeout(c: Calls) -> list[Any]:
    found = await c.poll("look", lambda: None, every=20 * 60, timeout=HOUR, default="late")
    return [found, await c.step("minute", lambda: c.world.seconds // 60)]


@case_of_2_13("", "", result=["late", "late", 61], only_async=True)
async def timers(c: Calls) -> list[Any]:
    """The first timer has fired under the release, and the second is still running."""
    outcomes: list[Any] = []
    for seconds in (1, HOUR):
        try:
            outcomes.append(await asyncio.wait_for(c.wait_for_event(f"never {seconds}"), seconds))
        except TimeoutError:
            outcomes.append("late")
    return [*outcomes, await c.step("minute", lambda: c.world.seconds // 60)]


@case_of_2_13("", "", result=[True, True], actions={"early": "approve first", "go": "approve second"})
async def approved_with_objects(c: Calls) -> list[bool]:
    answers = [
        await c.ask(name, "Ship it?", Approve | Reject, details=VALUE, to="sales", timeout="1d")
        for name in ("first", "second")
    ]
    return [answer == Approve("fine") for answer in answers]


@case_of_2_13("", "", result="hello", actions={"unseen": "tell hello"})
async def message_of_an_operator(c: Calls) -> str:
    return await c.receive("first", str)


@case_of_2_13("pack", "pack", actions={"go": "wake"})
async def woken_today(c: Calls) -> None:
    await c.do(
        "pack", OSError("down"), times=1, retry=dura.RetryStrategy(kind="fixed", base_seconds=48 * HOUR)
    )


@case_of_2_13("", "a", options={"attempts": 2})
async def store_error_uses_no_attempt(c: Calls) -> None:
    def book(_: dura.Transaction) -> None:
        if c.world.now() < MIDNIGHT:
            raise dura.StoreError("the store cannot be read")

    await c.transaction("book", book)
    await c.upgrade()
    if c.world.seconds == 5 * 60:
        raise OSError("down")
    await c.do("a")


@case_of_2_13("a", "a", spawned="killed", actions={"unseen": "stack"})
async def killed_in_a_slow_step(c: Calls) -> None:
    await c.step("a", c.hang, "a")


@case_of_2_13("call", "call", spawned="killed")
async def timed_out_step(c: Calls) -> None:
    """The call that has timed out never returns."""
    step = dura.Step("call", timeout=0.5 if c.world.recording else None, retry=AFTER_AN_HOUR)
    await c.step(step, c.hang, "call")


@case_of_2_13("a", "b", spawned="given back")
async def given_back(c: Calls) -> None:
    def outlast_the_stop() -> None:
        c.ctx.progress(1, 2)
        c.effect("a")
        c.world.hanging.append(c.case)
        time.sleep(2)

    await c.step("a", outlast_the_stop)
    await c.do("b")


@case_of_2_13("", "a", spawned="last", options={"queue": "paused"})
async def in_a_paused_queue(c: Calls) -> None:
    await c.do("a")


@case_of_2_13("begin", "end", spawned="scheduled", result=str(MIDNIGHT))
async def of_a_paused_schedule(c: Calls) -> str:
    await c.do("begin")
    await c.upgrade()
    await c.do("end")
    return str(c.ctx.scheduled_for)


@case_of_2_13("say say", "", shown="whole")
async def withdrawn_items(c: Calls) -> None:
    def say() -> None:
        c.say(["whole" if c.case in c.world.ledger else "half"])
        c.effect("say", OSError("down"), times=1)

    await c.step(dura.Step("say", retry=dura.RetryStrategy(kind="fixed", base_seconds=0)), say)
    await c.upgrade()


@case_of_2_13("old", "", result="old")
async def step_with_a_former_name(c: Calls) -> str:
    first = await c.step(dura.Step("new", was="old"), c.effect, "old")
    await c.upgrade()
    return first


@case_of_2_13("a", "b")
async def caught_refusal(c: Calls) -> None:
    await c.do("a")
    with suppress(dura.InvalidValue):
        await c.do("a")
    await c.upgrade()
    await c.do("b")


# --- tasks that wait for corrected code ---------------------------------------------------------------------


def _is_broken(c: Calls) -> bool:
    """A deploy under the release has a mistake, which today's code corrects."""
    return c.world.recording and c.world.now() > MIDNIGHT


@case_of_2_13("a", "b")
async def unfit_result(c: Calls) -> None:
    await c.do("a", returns=int if _is_broken(c) else str)
    await c.wait_for_event("early")
    await c.do("b")


@case_of_2_13("a", "b")
async def unfit_dataclass(c: Calls) -> None:
    @dataclass
    class Parcel:
        label: str

        def __post_init__(self) -> None:
            if _is_broken(c):
                raise ValueError("the label is too short")

    await c.step(dura.Step("a", returns=Parcel), lambda: Parcel(c.effect("a")))
    await c.wait_for_event("early")
    await c.do("b")


@case_of_2_13("charge", "refund-charge", state="cancelled", actions={"early": "cancel"})
async def unfit_undo_step(c: Calls) -> None:
    paid = await c.do("charge", returns=int if _is_broken(c) else str)
    await c.on_failure("refund", lambda payment: c.effect(f"refund-{payment}"), paid)
    await c.wait_for_event("never")


@case_of_2_13("a b", "c", in_order=False)
async def unfit_spawns(c: Calls) -> None:
    for item in c.items("x y" if _is_broken(c) else "a b"):
        await c.spawn(c.tasks["child"], item)
    await c.wait_for_event("early")
    await c.spawn(c.tasks["child"], *c.items("c"))


# --- irreversible steps at deadlines, in transactions and in children ---------------------------------------


async def _charge(c: Calls) -> None:
    await c.do("charge")
    await c.undo("refund")


@case_of_2_13("charge ship", "", state="failed", result="DeadlineExceeded", options={"deadline": HOUR})
async def shipped_and_overdue(c: Calls) -> None:
    await _charge_and_ship(c)
    await c.wait_for_event("never")


@case_of_2_13(
    "charge pack", "refund", state="failed", result="DeadlineExceeded", options={"deadline": 30 * 60}
)
async def overdue_between_attempts(c: Calls) -> None:
    await _charge(c)
    await c.do("pack", OSError("down"), retry=AFTER_AN_HOUR)
    await c.do("ship", irreversible=True)


@case_of_2_13("charge ship", "ship", spawned="killed")
async def killed_while_shipping(c: Calls) -> None:
    await _charge(c)
    await c.step(dura.Step("ship", irreversible=True), c.hang, "ship")


@case_of_2_13("charge book", "", state="cancelled", actions={"go": "cancel"})
async def booked_and_cancelled(c: Calls) -> None:
    await _charge(c)
    await c.transaction(dura.Step("book", irreversible=True), lambda _: c.effect("book"))
    await c.wait_for_event("never")


@case_of_2_13("charge book", "refund", state="cancelled", actions={"go": "cancel"})
async def not_booked_and_cancelled(c: Calls) -> None:
    """A transaction that has failed has had no effect, so nothing is in doubt."""
    await _charge(c)
    step = dura.Step("book", irreversible=True, retry=AFTER_AN_HOUR)
    await c.transaction(step, lambda _: c.effect("book", OSError("down")))


@case_of_2_13("charge ship", "revoke", state="cancelled", actions={"go": "cancel"})
async def shipped_by_a_child(c: Calls) -> None:
    await _charge(c)
    await c.result(await c.spawn(c.tasks["shipment"], c.case, loses_reply=False))
    await c.undo("revoke")
    await c.wait_for_event("never")


@case_of_2_13("charge ship", "ship", actions={"go": "decide again child"})
async def waiting_for_a_child_in_doubt(c: Calls) -> None:
    await _charge(c)
    await c.result(await c.spawn(c.tasks["shipment"], c.case, loses_reply=True))


@case_of_2_13("charge endless", "refund", state="cancelled", actions={"go": "cancel"})
async def cancelled_while_waiting_for_a_child(c: Calls) -> None:
    await _charge(c)
    await c.result(await c.spawn(c.tasks["child"], *c.items("endless")))


@case_of_2_13("z y x", "y x", actions={"unseen": "requeue y"})
async def requeued_from_a_step_by_the_release(c: Calls) -> None:
    await c.do("z")
    await c.do("y")
    await c.do("x", GiveUp("no"), times=1)


# --- what programs declare since 3.0 ------------------------------------------------------------------------

case_of_3_0 = partial(case, possible=HAS_3_0)


@case_of_3_0(
    "pay",
    "",
    result="found at go",
    spawned="killed",
    has_context=False,
    only_ordinary=True,
    options={"once": True},
    actions={"go": "resolve"},
)
async def killed_in_a_task_with_once(c: Calls) -> None:
    c.hang("pay")


@case_of_3_0("old", "", result="OLD")
async def spawned_by_position(c: Calls) -> str:
    child = c.tasks["child"].options(by_position=True)
    handle = await c.spawn(child, *c.items("old" if c.world.recording else "new"))
    await c.upgrade()
    return await c.result(handle)


@case_of_3_0("charge", "audit ship")
async def with_an_inserted_step(c: Calls) -> None:
    if not c.world.recording:
        await c.do("audit", new=True)
    await c.do("charge")
    await c.upgrade()
    await c.do("ship")


# --- what is stored since 4.0 -------------------------------------------------------------------------------

case_of_4_0 = partial(case, possible=HAS_4_0)


@case_of_4_0("remind", "", result="go")
async def waiting_again_for_an_event(c: Calls) -> str:
    await c.wait_for_event("go", str, timeout=1, default="late")
    await c.do("remind")
    return await c.wait_for_event("go", str, timeout=HOUR)


@case_of_4_0("pack bad", "pack good", result="GOOD", actions={"unseen": "requeue pack"})
async def with_a_replaced_child(c: Calls) -> str:
    item = await c.step("pack", lambda: c.effect("pack") and ("bad" if c.world.recording else "good"))
    return await c.result(await c.spawn(c.tasks["child"], *c.items(item)))


@case_of_4_0("charge", "ship", result="given at go", actions={"go": "give charge"})
async def result_given_to_a_retrying_step(c: Calls) -> str:
    charge = await c.do("charge", RetryAfter(HOUR))
    await c.do("ship")
    return charge


# --- what is stored since 4.1 -------------------------------------------------------------------------------

case_of_4_1 = partial(case, possible=HAS_4_1)


@case_of_4_1("a b", "", result=[False, True], in_order=False)
async def knowing_what_it_has_created(c: Calls) -> list[bool]:
    old, new = ((c.tasks["child"].options(key=item), item) for item in c.items("a b"))
    await c.step("first", lambda: old[0].spawn(old[1]).task_id)
    handles = [await c.spawn(*old), await c.spawn(*new)]
    await c.upgrade()
    return [handle.created for handle in handles]


@case_of_4_1("enter", "leave", state="cancelled", actions={"go": "cancel"})
async def with_a_detached_child(c: Calls) -> None:
    await c.spawn(c.tasks["limited"].options(detached=True), c.case)
    await c.wait_for_event("never")


@case_of_4_1("old release", "release new")
async def with_a_child_that_waits_for_its_predecessor(c: Calls) -> None:
    keyed = c.tasks["booking"].options(key=c.case, new_if_ended=True)
    old = await c.spawn(keyed, c.case, "old")
    await c.wait_for_event("early")
    await c.step("cancel", lambda: bool(c.app.engine.cancel_task(old.task_id)))
    await c.result(await c.spawn(keyed, c.case, "new"))


@case_of_4_1("", "a", spawned="last", actions={"last": "move paused"})
async def moved_to_a_paused_queue(c: Calls) -> None:
    await c.do("a")


# --- changes that the release has not finished (see interrupt.py) -------------------------------------------


@case_of_2_13("charge", "refund undo1 undo2 undo3", state="cancelled", in_order=False, only_under="2.13.0")
async def half_cancelled_family(c: Calls) -> None:
    await _charge(c)
    await c.result(await c.spawn(c.tasks["descendant"], c.case, 1))


@case_of_2_13("", "", result="at last", only_under="2.13.0")
async def half_woken(c: Calls) -> str:
    return await c.wait_for_event("crowd", str)


ONE_TURN = dura.Limit("turn:{case}", 1)


def _queue_up_another_task(c: Calls) -> None:
    """It needs this task's slot, and is not its child."""
    if HAS_3_0:  # A transaction's spawn is a child there.
        c.app.engine.spawn_task(name="in_turn", params={"case": c.case})
        return
    with c.app.transaction() as tx:
        tx.spawn(c.tasks["in_turn"], c.case)


@case_without_ctx(
    "cut",
    "next",
    state="cancelled",
    spawned="killed",
    actions={"unseen": "cancel"},
    options={"limit": ONE_TURN},
)
async def holding_a_slot(c: Calls) -> None:
    _queue_up_another_task(c)
    c.hang("cut")


@case_without_ctx(
    "mail",
    "next",
    state="cancelled",
    options={"limit": ONE_TURN, "retry": AFTER_AN_HOUR},
    only_under="2.13.0",
)
async def reserving_a_slot(c: Calls) -> None:
    _queue_up_another_task(c)
    c.effect("mail", OSError("down"))
