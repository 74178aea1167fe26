"""The rules of `ask_before_undo`: which failures ask, what holds while a task asks, and what the answers do."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from dura import (
    ActionRefused,
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    Handle,
    InvalidValue,
    Limit,
    Notice,
    Step,
    StepFailed,
    TaskFailed,
)
from dura.store.operators import action_preview
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of


class Service:
    """Something outside the store that is down until a test repairs it."""

    def __init__(self, done: list[object]) -> None:
        self.is_down, self.failures, self._done = True, 0, done

    def call(self, effect: object = "ship") -> None:
        if self.is_down:
            self.failures += 1
            raise ConnectionError("503")
        self._done.append(effect)


@pytest.fixture
def app(sandbox: Sandbox) -> Dura:
    return Dura("app.db", attempts=2)


@pytest.fixture
def service(done: list[object]) -> Service:
    return Service(done)


@pytest.fixture
def paid(app: Dura, done: list[object]) -> Callable[..., Any]:
    """Make a task named `order` that charges, registers the refund, and then awaits `rest(ctx)`."""

    def make(kind: str, rest: Callable[..., Any], of: Dura = app, **options: Any) -> Any:
        @task_of(of, kind, **options)
        async def order(ctx: AsyncContext) -> None:
            await ctx.step("charge", done.append, "charge")
            ctx.on_failure("refund", done.append, "refund")
            await rest(ctx)

        return order

    return make


@pytest.fixture
def shipping(paid: Callable[..., Any], service: Service) -> Callable[..., Any]:
    """Make such a task whose last step calls the service."""
    return lambda kind, **options: paid(kind, lambda ctx: ctx.step("ship", service.call), **options)


def throw(error: BaseException) -> Any:
    raise error


def questions(app: Dura) -> list[tuple[str, str]]:
    return sorted((each.task_name, each.step) for each in app.engine.open_questions())


def end_of(handle: Handle[Any]) -> str:
    """Return the task's state, or its error if it has failed."""
    info = handle.info()
    return info.failure_reason["type"] if info.state == "failed" else info.state


ASKS = [("order", "dura.undo")]

# --- what is on purpose -----------------------------------------------------------------------------------------------


async def wrap_the_failure_of_a_step(ctx: AsyncContext, cause: Exception, error: Exception) -> None:
    try:
        await ctx.step("ship", throw, cause)
    except StepFailed as failure:
        raise error from failure


ACCIDENTS = {
    "a typo": lambda ctx: ctx.stpe(),
    "an error in a step": lambda ctx: ctx.step("ship", throw, OSError()),
    "an error in a transaction": lambda ctx: ctx.transaction("ship", lambda tx: throw(OSError())),
    "an error in a poll": lambda ctx: ctx.poll("ship", throw, OSError(), every=1),
    "a name that is used twice": lambda ctx: ctx.step("charge", int),
    "a wrong argument": lambda ctx: ctx.sleep("rest", "soon"),
    "a timeout of the application": lambda ctx: throw(TimeoutError()),
    "a step's error that only its task gives up on": lambda ctx: ctx.step("ship", throw, KeyError()),
    "a group of errors": lambda ctx: throw(ExceptionGroup("all", [OSError(), ValueError()])),
    "a bug in the handler of a refusal": lambda ctx: wrap_the_failure_of_a_step(
        ctx, GiveUp("no"), NameError()
    ),
}

CHOICES = {
    "GiveUp": lambda ctx: throw(GiveUp("no")),
    "GiveUp in a step": lambda ctx: ctx.step("ship", throw, GiveUp("no")),
    "GiveUp in a transaction": lambda ctx: ctx.transaction("ship", lambda tx: throw(GiveUp("no"))),
    "GiveUp in a poll": lambda ctx: ctx.poll("ship", throw, GiveUp("no"), every=1),
    "GiveUp after an accident": lambda ctx: wrap_the_failure_of_a_step(ctx, OSError(), GiveUp("no")),
    "give_up_on of the task": lambda ctx: throw(KeyError()),
    "give_up_on of a step": lambda ctx: ctx.step(Step("ship", give_up_on=OSError), throw, OSError()),
    "a function in give_up_on": lambda ctx: ctx.step(
        Step("ship", give_up_on=lambda _: True), throw, OSError()
    ),
    "the timeout of a wait": lambda ctx: ctx.wait_for_event("packed", timeout=60),
    "the timeout of a question": lambda ctx: ctx.ask("ship", "Ship it?", timeout=60),
    "the timeout of a receive": lambda ctx: ctx.receive("address", timeout=60),
    "the timeout of a poll": lambda ctx: ctx.poll("packed", bool, every=30, timeout=60),
    "a group with GiveUp": lambda ctx: throw(ExceptionGroup("all", [OSError(), GiveUp("no")])),
    "such a group in a step": lambda ctx: ctx.step(
        "ship", throw, ExceptionGroup("all", [OSError(), GiveUp("no")])
    ),
}


@both_kinds
@pytest.mark.parametrize("failure", [*ACCIDENTS, *CHOICES])
def test_only_an_accident_asks(sandbox, app, paid, done, kind, failure):
    handle = paid(kind, (ACCIDENTS | CHOICES)[failure], give_up_on=KeyError).spawn()
    sandbox.advance(hours=1)
    if failure in ACCIDENTS:
        assert (questions(app), done) == (ASKS, ["charge"])
        app.answer(handle, "fail")
        sandbox.advance(hours=1)
    assert (handle.status(), questions(app), done) == ("failed", [], ["charge", "refund"])
    assert end_of(handle) != "UndoFailed"


async def gather(ctx: AsyncContext, task: Any, items: list[str]) -> None:
    await ctx.gather(*[await ctx.spawn(task.options(key=f"{task.name} {item}"), item) for item in items])


JOINS = {"gather": gather, "map": lambda ctx, task, items: ctx.map("parts", task, items)}


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("join", JOINS)
@pytest.mark.parametrize("depth", ["child", "grandchild"])
@pytest.mark.parametrize("failure", ["bug", "bug in a step", "GiveUp", "give_up_on", "timeout", "deadline"])
def test_a_child_passes_on_whether_it_has_failed_on_purpose(
    sandbox, app, paid, done, kind, join, depth, failure
):
    ways = {
        "fine": lambda ctx: ctx.step("pack", int),
        "bug": lambda ctx: ctx.stpe(),
        "bug in a step": ACCIDENTS["an error in a step"],
        "GiveUp": CHOICES["GiveUp in a step"],
        "give_up_on": CHOICES["give_up_on of the task"],
        "timeout": CHOICES["the timeout of a wait"],
        "deadline": lambda ctx: ctx.sleep("rest", "1d"),
    }

    @task_of(app, kind, give_up_on=KeyError, deadline="10m")
    async def part(ctx: AsyncContext, way: str) -> None:
        await ways[way](ctx)

    @task_of(app, kind)
    async def box(ctx: AsyncContext, way: str) -> None:
        await JOINS[join](ctx, part, [way])

    paid(kind, lambda ctx: JOINS[join](ctx, part if depth == "child" else box, ["fine", failure])).spawn()
    sandbox.advance(hours=1)
    asks = failure.startswith("bug")
    assert (questions(app), done) == ((ASKS, ["charge"]) if asks else ([], ["charge", "refund"]))


@both_kinds
@pytest.mark.parametrize("join", JOINS)
@pytest.mark.parametrize("items", [["bug", "refusal"], ["refusal", "bug"]])
def test_one_refusal_among_failed_children_is_refunded_after_at_most_one_answer(
    sandbox, app, paid, done, service, kind, join, items
):
    @app.task
    def part(way: str) -> None:
        service.call("part") if way == "bug" else throw(GiveUp("no"))

    handle = paid(kind, lambda ctx: JOINS[join](ctx, part, items)).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    if questions(app):
        app.answer(handle, "again")
    sandbox.advance(hours=1)
    assert (end_of(handle), done.count("refund")) == ("TaskFailed", 1)


@both_kinds
def test_a_cancelled_child_is_no_accident(sandbox, app, paid, done, kind):
    @task_of(app, kind)
    async def part(ctx: AsyncContext, item: str) -> None:
        done.append(ctx.task_id)
        await ctx.sleep("rest", "1d")

    handle = paid(kind, lambda ctx: gather(ctx, part, ["a"])).spawn()
    sandbox.drain()
    part.handle(done[-1]).cancel()
    sandbox.advance(hours=1)
    assert (end_of(handle), done[-1]) == ("TaskFailed", "refund")


@pytest.mark.parametrize(("second", "asks"), [(ValueError(), True), (GiveUp("no"), False)])
def test_the_branches_of_a_task_group_fail_on_purpose_if_one_does(sandbox, app, paid, done, second, asks):
    async def both(ctx: AsyncContext) -> None:
        results = await asyncio.gather(
            ctx.step("first", throw, OSError()), ctx.step("second", throw, second), return_exceptions=True
        )
        raise ExceptionGroup("both", results)

    paid("async", both).spawn()
    sandbox.advance(hours=1)
    assert (questions(app), done) == ((ASKS, ["charge"]) if asks else ([], ["charge", "refund"]))


@both_kinds
def test_a_step_in_doubt_that_is_told_to_fail_asks_no_second_question(
    sandbox, app, paid, done, service, kind
):
    handle = paid(kind, lambda ctx: ctx.step(Step("ship", once=True), service.call)).spawn()
    sandbox.advance(hours=1)
    assert questions(app) == [("order", "ship")]
    app.answer(handle, "fail")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("failed", ["charge", "refund"])


def test_a_step_that_times_out_is_an_accident(sandbox, app, paid, done):
    async def hang() -> None:
        await asyncio.Event().wait()

    ways = [(Step("ship", attempts=1, timeout=0.01), hang)]
    handle = paid("async", lambda ctx: ctx.step(*ways[-1])).spawn()
    sandbox.advance(hours=1)
    assert "StepTimeout" in app.engine.open_questions()[0].question
    ways.append(("ship", int))
    app.answer(handle, "again")
    sandbox.drain()
    assert (handle.status(), done) == ("completed", ["charge"])


@both_kinds
def test_a_task_that_owes_nothing_fails_without_a_question(sandbox, app, service, kind):
    @task_of(app, kind)
    async def report(ctx: AsyncContext) -> None:
        await ctx.step("read", int)
        await ctx.step("send", service.call)

    handles = report.spawn(), app.task(name="job")(lambda: service.call()).spawn()
    sandbox.advance(hours=1)
    assert [end_of(each) for each in handles] == ["ConnectionError"] * 2


@pytest.mark.parametrize(
    ("of_app", "of_task", "asks"), [(True, False, False), (False, True, True), (False, None, False)]
)
def test_the_option_of_a_task_comes_before_that_of_its_application(
    sandbox, shipping, done, of_app, of_task, asks
):
    shipping("ordinary", of=Dura("other.db", ask_before_undo=of_app), ask_before_undo=of_task).spawn()
    sandbox.advance(hours=1)
    assert done == ["charge", "refund"][: 1 if asks else 2]


# --- the answers ------------------------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("place", ["in a step", "between steps"])
def test_each_answer_again_gives_all_attempts_and_may_lead_to_a_new_question(
    sandbox, app, paid, done, service, kind, place
):
    async def ship(ctx: AsyncContext) -> None:
        await ctx.step("ship", service.call) if place == "in a step" else service.call()

    handle = paid(kind, ship).spawn()
    sandbox.advance(hours=1)
    [first] = app.engine.open_questions()
    assert "ConnectionError: 503" in first.question
    with pytest.raises(InvalidValue):
        app.answer(handle, "done")
    app.answer(handle, "again")
    sandbox.advance(hours=1)
    assert (questions(app), service.failures) == (ASKS, 4)
    with pytest.raises(ActionRefused):
        app.answer(handle, "fail", question=first)

    service.is_down = False
    app.answer(handle, "again")
    sandbox.drain()
    assert (handle.status(), questions(app), done) == ("completed", [], ["charge", "ship"])


@both_kinds
def test_the_answer_fail_ends_a_task_with_its_original_error(sandbox, app, shipping, done, service, kind):
    handle = shipping(kind).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    app.answer(handle, "fail")
    with pytest.raises(TaskFailed, match="503"):
        handle.result()
    assert (handle.info().failure_reason["step"], done) == ("ship", ["charge", "refund"])


@both_kinds
@pytest.mark.parametrize(("answer", "last"), [("again", "ship"), ("fail", "refund")])
def test_the_question_stays_valid_if_a_deploy_removes_the_option(
    sandbox, app, shipping, done, service, kind, answer, last
):
    handle = shipping(kind).spawn()
    sandbox.advance(hours=1)
    shipping(kind, of=(newer := Dura("app.db")))
    sandbox.add(newer)
    service.is_down = False
    sandbox.advance(days=1)
    newer.answer(handle, answer)
    sandbox.drain()
    assert done == ["charge", last]


@both_kinds
def test_a_handler_that_has_run_before_the_question_is_neither_repeated_nor_taken_back(
    sandbox, app, paid, done, service, kind
):
    async def ship(ctx: AsyncContext) -> None:
        try:
            await ctx.step("ship", service.call)
        except StepFailed:
            await ctx.step("apologize", done.append, "apologize")
            raise

    handle = paid(kind, ship).spawn()
    for service.is_down in (True, False):
        sandbox.advance(hours=1) if service.is_down else None
        app.answer(handle, "again", allow="*")
        sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["charge", "apologize", "ship"])


@both_kinds
@pytest.mark.parametrize(("answer", "effects"), [("again", ["ship", "stop"]), ("fail", ["stop"])])
def test_the_resource_of_on_exit_stays_while_the_task_asks(
    sandbox, app, done, service, kind, answer, effects
):
    handle = using_a_machine(app, kind, done, service.call).spawn()
    sandbox.advance(hours=1)
    assert (questions(app), done) == (ASKS, [])
    service.is_down = False
    app.answer(handle, answer)
    sandbox.advance(hours=1)
    assert done == effects


@both_kinds
def test_a_refusal_frees_the_resource_of_on_exit_without_a_question(sandbox, app, done, kind):
    handle = using_a_machine(app, kind, done, lambda: throw(GiveUp("no"))).spawn()
    sandbox.drain()
    assert (end_of(handle), done) == ("GiveUp", ["stop"])


def using_a_machine(app: Dura, kind: str, done: list[object], work: Callable[[], None]) -> Any:
    def ordinary(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        with ctx.on_exit("stop", done.append, "stop"):
            ctx.step("work", work)

    async def awaited(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", str)
        async with ctx.on_exit("stop", done.append, "stop"):
            await ctx.step("work", work)

    return app.task(awaited if kind == "async" else ordinary, name="order")


@both_kinds
@pytest.mark.parametrize("place", ["in a step", "between steps"])
@pytest.mark.parametrize(("answer", "last"), [("again", "ship"), ("fail", "refund")])
def test_a_task_asks_when_the_attempts_of_its_spawn_are_used_up(
    sandbox, app, paid, done, service, kind, place, answer, last
):
    async def ship(ctx: AsyncContext) -> None:
        await ctx.step(Step("ship", attempts=9), service.call) if place == "in a step" else service.call()

    paid(kind, ship, attempts=9)
    task_id = app.engine.spawn_task(name="order", params={}, max_attempts=3).task_id
    sandbox.advance(hours=1)
    assert (questions(app), service.failures) == (ASKS, 3)
    service.is_down = answer == "fail"
    app.answer(task_id, answer)
    sandbox.advance(hours=1)
    assert (done, app.info(task_id).state) == (
        ["charge", last],
        "failed" if answer == "fail" else "completed",
    )


@both_kinds
@pytest.mark.parametrize(("answer", "last"), [("again", "ship"), ("fail", "refund")])
def test_a_task_asks_when_it_has_crashed_too_often(sandbox, app, paid, done, kind, answer, last):
    async def ship(ctx: AsyncContext) -> None:
        await ctx.sleep("pack", 60)
        await ctx.step("ship", done.append, "ship")

    handle = paid(kind, ship, crashes=2).spawn()
    sandbox.drain()
    for process in range(2):
        sandbox.now += timedelta(minutes=10)
        assert app.engine.claim_task(worker_id=f"host:{process}:worker_0", timeout_secs=10)
        sandbox.now += timedelta(minutes=1)
        assert app.engine.claim_task(worker_id="other", queue="none") is None
    sandbox.advance(hours=1)
    [question] = app.engine.open_questions()
    assert ("PoisonRun" in question.question, done) == (True, ["charge"])
    app.answer(handle, answer)
    sandbox.advance(hours=1)
    assert done == ["charge", last]


# --- while it asks ----------------------------------------------------------------------------------------------------


@both_kinds
def test_a_task_that_asks_keeps_its_key_and_its_slot_and_outlives_a_cleanup(
    sandbox, app, shipping, done, service, kind
):
    order = shipping(kind, limit=Limit("all", 1), retention="1m")
    first, second = order.options(key="o1").spawn(), order.spawn()
    sandbox.advance(days=30)
    assert app.engine.cleanup(timedelta(0)) == 0
    assert (order.options(key="o1").spawn().task_id, done) == (first.task_id, ["charge"])

    service.is_down = False
    app.answer(first, "again")
    sandbox.drain()
    assert (second.status(), done) == ("completed", ["charge", "ship"] * 2)


@both_kinds
@pytest.mark.parametrize("answer", [None, "again", "fail"])
def test_the_deadline_holds_while_a_task_asks_and_after_an_answer(
    sandbox, app, paid, done, service, kind, answer
):
    async def ship(ctx: AsyncContext) -> None:
        await ctx.step("ship", service.call)
        await ctx.sleep("travel", "2d")

    handle = paid(kind, ship, deadline="1d").spawn()
    sandbox.advance(hours=23)
    service.is_down = False
    if answer == "again":
        app.answer(handle, answer)
        sandbox.drain()
    elif answer == "fail":
        app.answer(handle, answer)
    sandbox.now += timedelta(hours=1)  # No worker looks until the deadline.
    sandbox.drain()
    assert (handle.status(), questions(app), done.count("refund")) == ("failed", [], 1)
    assert end_of(handle) == ("ConnectionError" if answer == "fail" else "DeadlineExceeded")


@both_kinds
def test_a_parent_waits_for_a_child_that_asks(sandbox, app, shipping, done, service, kind):
    order = shipping(kind)

    @task_of(app, kind)
    async def basket(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        await ctx.gather(await ctx.spawn(order))

    handle = basket.spawn()
    sandbox.advance(days=1)
    assert (handle.status(), questions(app)) == ("sleeping", ASKS)
    service.is_down = False
    app.answer(app.engine.open_questions()[0].task_id, "again")
    sandbox.drain()
    assert (handle.status(), done) == ("completed", ["charge", "ship"])


@both_kinds
def test_the_cancellation_of_a_parent_undoes_a_child_that_asks(sandbox, app, shipping, done, kind):
    order = shipping(kind)

    @task_of(app, kind)
    async def basket(ctx: AsyncContext) -> None:
        await ctx.gather(await ctx.spawn(order))

    handle = basket.spawn()
    sandbox.advance(days=1)
    handle.cancel()
    sandbox.drain()
    assert (questions(app), done) == ([], ["charge", "refund"])


@both_kinds
@pytest.mark.parametrize("answer", ["again", "fail"])
def test_only_a_failure_causes_its_notice_and_the_ended_hooks(sandbox, app, shipping, service, kind, answer):
    told = []

    @app.task
    def tell(notice: Notice) -> None:
        told.append((notice.kind, notice.step))

    class Hooks:
        def ended(self, ctx, info, error):
            if info.name == "order":
                told.append((info.state, "503" in str(error)))

    app.on_question(app.on_failure(tell))
    app.hook(Hooks())
    handle = shipping(kind).spawn()
    sandbox.advance(days=1)
    assert told == [("question", "dura.undo")]
    service.is_down = False
    app.answer(handle, answer)
    sandbox.advance(days=1)
    assert told[1:] == (
        [("completed", False)] if answer == "again" else [("failed", True), ("failure", "ship")]
    )


@both_kinds
def test_a_message_that_is_sent_while_a_task_asks_is_received_after_the_answer(
    sandbox, app, paid, done, service, kind
):
    async def ship(ctx: AsyncContext) -> None:
        await ctx.step("ship", service.call)
        done.append(await ctx.receive("address", str))

    handle = paid(kind, ship).spawn()
    sandbox.advance(hours=1)
    handle.send("Elm Street")
    service.is_down = False
    sandbox.advance(days=1)
    assert (questions(app), done) == (ASKS, ["charge"])
    app.answer(handle, "again")
    sandbox.drain()
    assert (handle.status(), done) == ("completed", ["charge", "ship", "Elm Street"])


@pytest.mark.parametrize("ends", ["while it asks", "after the answer"])
@pytest.mark.parametrize("wait", ["event", "question", "message", "child", "sleep", "timeout"])
def test_the_other_waits_of_an_async_task_neither_end_its_question_nor_get_lost(
    sandbox, app, paid, done, service, wait, ends
):
    @app.task
    async def pack(ctx: AsyncContext) -> bool:
        return await ctx.wait_for_event("packed")

    async def join(ctx: AsyncContext) -> bool:
        return await (await pack.aspawn()).aresult()

    async def sleep(ctx: AsyncContext) -> bool:
        await ctx.sleep("pack", "1d")
        return True

    begin, end = {
        "event": (lambda ctx: ctx.wait_for_event("packed"), lambda: app.emit("packed", True)),
        "question": (
            lambda ctx: ctx.ask("packed", "Packed?"),
            lambda: app.answer(handle, True, question="packed"),
        ),
        "message": (lambda ctx: ctx.receive("packed"), lambda: handle.send(True)),
        "child": (join, lambda: app.emit("packed", True)),
        "sleep": (sleep, lambda: sandbox.advance(days=1)),
        "timeout": (
            lambda ctx: ctx.wait_for_event("never", Any, timeout="1d", default=True),
            lambda: sandbox.advance(days=1),
        ),
    }[wait]

    async def both(ctx: AsyncContext) -> None:
        done.append((await asyncio.gather(begin(ctx), ctx.step("ship", service.call)))[0])

    handle = paid("async", both).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    if ends == "while it asks":
        end()
        sandbox.advance(hours=1)
    assert (ASKS[0] in questions(app), handle.status(), done) == (True, "sleeping", ["charge"])
    assert app.engine.check() == ()
    app.answer(handle, "again", question="dura.undo")
    sandbox.drain()
    if ends == "after the answer":
        assert (handle.status(), done) == ("sleeping", ["charge", "ship"])
        end()
        sandbox.drain()
    assert (handle.status(), questions(app), done) == ("completed", [], ["charge", "ship", True])


@both_kinds
@pytest.mark.parametrize("then", ["completes", "asks and is refused", "is cancelled"])
def test_a_task_that_is_cancelled_without_undoing_can_be_requeued_and_still_owes(
    sandbox, app, shipping, done, service, kind, then
):
    handle = shipping(kind).spawn()
    sandbox.advance(hours=1)
    app.engine.cancel_task(handle.task_id, undo=False)
    sandbox.advance(hours=1)
    assert (handle.status(), questions(app), done) == ("cancelled", [], ["charge"])
    service.is_down = then != "completes"
    app.engine.requeue_task(handle.task_id)
    if then == "is cancelled":
        handle.cancel()
    sandbox.advance(hours=1)
    if then == "asks and is refused":
        app.answer(handle, "fail")
        sandbox.drain()
    assert done == ["charge", "ship" if then == "completes" else "refund"]


# --- the children that `again` brings back ----------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("join", JOINS)
def test_again_brings_back_only_the_failed_descendants(sandbox, app, paid, done, service, kind, join):
    @app.task
    def part(item: str) -> None:
        done.append(item) if item == "a" else service.call(item)

    @task_of(app, kind)
    async def box(ctx: AsyncContext, item: str) -> None:
        await JOINS[join](ctx, part, [item])

    handle = paid(kind, lambda ctx: JOINS[join](ctx, box, ["a", "b", "c"])).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    app.answer(handle, "again", by="ann")
    sandbox.advance(hours=1)
    assert (handle.status(), sorted(done)) == ("completed", ["a", "b", "c", "charge"])


def reserving(
    app: Dura, kind: str, done: list[object], service: Service, release: Callable[..., None]
) -> Any:
    """Make a task that undoes its step without a question."""

    @task_of(app, kind, ask_before_undo=False)
    async def reserve(ctx: AsyncContext, item: str) -> None:
        await ctx.step("hold", done.append, "hold")
        ctx.on_failure("release", release, "release")
        await ctx.step("ship", service.call)

    return reserve


@both_kinds
@pytest.mark.parametrize("join", JOINS)
def test_again_replaces_a_child_that_was_undone(sandbox, app, paid, done, service, kind, join):
    reserve = reserving(app, kind, done, service, done.append)
    handle = paid(kind, lambda ctx: JOINS[join](ctx, reserve, ["a"])).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    app.answer(handle, "again", allow="*")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["charge", "hold", "release", "hold", "ship"])


@both_kinds
def test_again_is_refused_while_its_child_has_steps_left_to_undo(sandbox, app, paid, done, service, kind):
    reserve, children = reserving(app, kind, done, service, service.call), []

    async def join(ctx: AsyncContext) -> None:
        children.append(await ctx.spawn(reserve, "a"))
        await ctx.gather(children[-1])

    handle = paid(kind, join).spawn()
    sandbox.advance(hours=1)
    child = reserve.handle(children[0].task_id)
    service.is_down = False
    with pytest.raises(ActionRefused, match="Requeue that task first"):
        app.answer(handle, "again")
    sandbox.advance(hours=1)
    assert (end_of(child), questions(app), done) == ("UndoFailed", ASKS, ["charge", "hold"])

    app.engine.requeue_task(child.task_id)
    sandbox.drain()
    app.answer(handle, "again", allow="hold")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["charge", "hold", "release", "hold", "ship"])


def wrap(cause: BaseException | None) -> None:
    raise RuntimeError("the order is incomplete") from cause


PASSING_ON = {
    "raised again": throw,
    "wrapped": wrap,
    "hidden": lambda failure: wrap(None),
    "unwrapped": lambda failure: throw(failure.__cause__),
    "grouped": lambda failure: throw(ExceptionGroup("all", [failure])),
}


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("call", ["step", *JOINS])
@pytest.mark.parametrize("how", PASSING_ON)
def test_again_retries_a_failure_that_a_handler_has_passed_on(
    sandbox, app, paid, done, service, kind, call, how
):
    part = app.task(name="part")(lambda item: service.call())

    async def ship(ctx: AsyncContext) -> None:
        try:
            await (ctx.step("ship", service.call) if call == "step" else JOINS[call](ctx, part, ["a", "b"]))
        except (StepFailed, TaskFailed) as failure:
            await ctx.step("alert", done.append, "alert")
            PASSING_ON[how](failure)

    handle, parcels = paid(kind, ship).spawn(), 1 if call == "step" else 2
    sandbox.advance(hours=1)
    for is_down in (True, False):
        service.is_down = is_down
        plan = action_preview.plan_again(app.engine.database.read, app.engine.database.now(), handle.task_id)
        assert (plan.task.handlers, plan.task.kept_failures, plan.task.remedy) == (("alert",), (), None)
        app.answer(handle, "again", allow="alert")
        sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["charge", "alert", *["ship"] * parcels])


@both_kinds
@pytest.mark.parametrize("falls_back", [True, False])
def test_after_another_error_in_a_handler_the_parcel_is_sent_once(
    sandbox, app, paid, done, service, kind, falls_back
):
    part = app.task(name="part")(lambda item: service.call())

    async def ship(ctx: AsyncContext) -> None:
        try:
            await gather(ctx, part, ["a"])
        except TaskFailed:
            if falls_back:
                await ctx.step("courier", done.append, "courier")
            if service.is_down or not falls_back:
                throw(RuntimeError())

    handle = paid(kind, ship).spawn()
    sandbox.advance(hours=1)
    service.is_down = False
    app.answer(handle, "again")
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["charge", "courier" if falls_back else "ship"])
