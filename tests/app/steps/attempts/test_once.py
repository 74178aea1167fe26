"""Steps with `once=True`: a call whose effect is unknown is not repeated, and the task asks people what to do."""

import asyncio
import json
import threading
from contextlib import closing, suppress
from dataclasses import dataclass

import pytest

from dura import (
    AsyncContext,
    Context,
    Dura,
    GiveUp,
    InvalidValue,
    LeaseLost,
    Notice,
    Rate,
    RetryAfter,
    Step,
    StepFailed,
    TaskFailed,
)
from dura.store.steps import once_steps
from dura.store.steps.checkpoints import Holder
from dura.values.parse_typed_input import read_answer
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

pytestmark = [pytest.mark.core, pytest.mark.borrowed]

ONCE = Step("charge", once=True)


@dataclass
class Receipt:
    number: int

    def __post_init__(self):
        if self.number < 0:
            raise ValueError("a number is never negative")


@pytest.fixture
def replies():
    """What the next calls raise, return or do. Further ones return a receipt."""
    return []


@pytest.fixture
def charge(done, replies):
    def charge() -> Receipt:
        done.append("charge")
        reply = replies.pop(0) if replies else Receipt(len(done))
        if isinstance(reply, BaseException):
            raise reply
        return reply() if callable(reply) else reply

    return charge


@pytest.fixture(params=["ordinary", "async"])
def deploy(request, sandbox, charge):
    """Makes a task of one step, in place of its former version."""

    def deploy(step=ONCE, **options):
        sandbox.add(app := Dura("app.db"))

        @task_of(app, request.param, name="order", **options)
        async def order(ctx: AsyncContext) -> int:
            return (await ctx.step(step, charge)).number

        return order

    return deploy


@pytest.fixture
def doubted(sandbox, deploy, replies):
    """A task whose first call has raised an exception."""
    replies.append(TimeoutError("no answer"))
    handle = deploy().spawn()
    sandbox.drain()
    return handle


def question_of(app):
    [question] = app.engine.open_questions()
    return question


def test_a_step_that_succeeds_asks_nothing_and_leaves_no_doubt(app, deploy):
    assert deploy().spawn().result() == 1
    assert rows(app.engine.database.path, "SELECT begun_at FROM dura_calls") == [(None,)]


def test_an_exception_asks_one_question_that_names_the_step_and_the_error(sandbox, app, doubted, done):
    first = question_of(app)
    sandbox.advance(days=400)
    assert (question_of(app), done) == (first, ["charge"])
    assert first.step == "charge"
    assert first.question.startswith("Did step 'charge' have its effect? It has no result: TimeoutError: no")
    assert first.details["error"] == "TimeoutError: no answer"


def test_a_given_result_is_the_steps_only_outcome(app, doubted, done):
    app.answer(doubted, {"result": Receipt(7)}, by="ada")
    assert (doubted.result(), done) == (7, ["charge"])
    outcomes = rows(
        app.engine.database.path, "SELECT checkpoint_name, state, kind, given_by FROM checkpoints"
    )
    assert [(step, json.loads(value), *rest) for step, value, *rest in outcomes] == [
        ("charge", {"number": 7}, None, "ada")
    ]


def test_the_form_reads_the_two_words_and_a_result_and_refuses_the_rest(app, doubted):
    form = question_of(app).form
    typed = ["again", "Fail", '{"result": {"number": "7"}}']
    assert [read_answer(form, text) for text in typed] == ["again", "fail", {"result": {"number": 7}}]
    for wrong in ("agian", True, {"number": 7}, {"result": {"number": "x"}}, {"result": None}):
        with pytest.raises(InvalidValue):
            app.answer(doubted, wrong)


def test_a_result_that_only_the_type_refuses_is_asked_for_again_each_time(sandbox, app, doubted, done):
    for _ in range(2):
        app.answer(doubted, {"result": {"number": -1}})
        sandbox.drain()
        assert "never negative" in question_of(app).question
    app.answer(doubted, {"result": {"number": 7}})
    assert (doubted.result(), done) == (7, ["charge"])


def test_a_step_without_a_result_offers_three_words(sandbox, app, replies, charge, done):
    @app.task
    def mail(ctx: Context) -> None:
        ctx.scope("ada").step(Step("send", once=True, discard_result=True), charge)

    replies.append(OSError())
    handle = mail.spawn()
    sandbox.drain()
    assert (question_of(app).step, question_of(app).form) == ("ada/send", {"enum": ["done", "again", "fail"]})
    app.answer(handle, "done")
    assert (handle.result(), done) == (None, ["charge"])


def test_each_answer_permits_one_call_however_many_attempts_the_step_has(sandbox, app, deploy, replies, done):
    replies += [OSError("reset")] * 3
    handle, events = deploy(Step("charge", attempts=1, once=True)).spawn(), set()
    for calls in (1, 2, 3):
        sandbox.advance(days=1)
        assert len(done) == calls
        events.add(question_of(app).event_name)
        app.answer(handle, "again")
    assert (handle.result(), len(events)) == (4, 3)


@both_kinds
def test_the_answer_fail_raises_the_same_in_every_replay(sandbox, app, kind, charge, replies, done):
    seen = []

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        try:
            await ctx.step(ONCE, charge)
        except StepFailed as failure:
            seen.append((failure.kind, failure.message, type(failure.__cause__)))
        await ctx.sleep("pause", 60)

    replies.append(OSError("reset"))
    handle = order.spawn()
    sandbox.drain()
    app.answer(handle, "fail", by="ada")
    sandbox.advance(minutes=2)
    assert (
        seen == [("GiveUp", "ada answered `fail` for this step. Its error was: OSError: reset", GiveUp)] * 2
    )
    assert (handle.status(), done) == ("completed", ["charge"])


@pytest.mark.parametrize("error", [GiveUp("declined"), KeyError("declined")], ids=repr)
def test_a_step_that_gives_up_fails_unasked_and_a_requeue_calls_it(app, deploy, replies, error):
    replies.append(error)
    handle = deploy(Step("charge", once=True, give_up_on=KeyError)).spawn()
    with pytest.raises(TaskFailed, match="declined"):
        handle.result()
    app.engine.requeue_task(handle.task_id)
    assert handle.result() == 2


def test_retry_after_repeats_the_call_unasked_also_after_an_answer(sandbox, app, deploy, replies, done):
    replies += [RetryAfter(30), OSError(), RetryAfter(30)]
    handle = deploy().spawn()
    sandbox.advance(seconds=29)
    assert (len(done), app.engine.open_questions()) == (1, [])
    sandbox.advance(seconds=2)
    app.answer(handle, "again")
    sandbox.advance(seconds=31)
    assert handle.result() == 4


def test_a_result_that_cannot_be_stored_is_asked_for(sandbox, app, deploy, replies, done):
    replies.append("no receipt")
    handle = deploy(Step("charge", once=True, give_up_on=ValueError)).spawn()
    sandbox.drain()
    assert "The step's function returned" in question_of(app).question
    app.answer(handle, {"result": {"number": 7}})
    assert (handle.result(), done) == (7, ["charge"])


@both_kinds
def test_the_question_after_a_timeout_warns_of_the_call_that_still_executes(path, kind, done):
    app, release = Dura(path), threading.Event()

    def charge() -> None:
        done.append("charge")
        release.wait(60)

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step(Step("charge", once=True, timeout=0.01), charge)

    with closing(app.engine), app.workers(1):
        handle = order.spawn()
        wait_until(app.engine.open_questions)
        asked = question_of(app).question
        release.set()
        wait_until(lambda: rows(path, "SELECT abandoned FROM dura_calls WHERE step_name != ''") == [(0,)])
        app.answer(handle, "done")
        handle.result()
    assert ("StepTimeout" in asked, "may still be executing" in asked, done) == (True, True, ["charge"])


def test_a_hook_that_fails_before_the_call_leaves_no_doubt(sandbox, deploy, done):
    order, errors = deploy(), [OSError("no tracer")]

    class Tracing:
        def stepping(self, ctx, step):
            if errors:
                raise errors.pop()
            yield

    order.definition.app.hook(Tracing())
    handle = order.spawn()
    sandbox.advance(seconds=2)
    assert (handle.result(), done) == (1, ["charge"])


def test_a_wait_for_a_rate_leaves_no_doubt_and_keeps_the_permission(sandbox, app, deploy, replies, done):
    replies.append(OSError())
    order = deploy(Step("charge", once=True, rate=Rate("bank", 1, per=60)))
    first, second = order.spawn(), order.spawn()
    sandbox.drain()
    app.answer(question_of(app).task_id, "again")
    sandbox.advance(seconds=59)
    assert done == ["charge"]
    sandbox.advance(minutes=2)
    assert {first.result(), second.result()} == {2, 3}


def test_the_question_spawns_one_notice(sandbox, deploy, replies):
    order, notices = deploy(), []
    app = order.definition.app

    @app.on_question
    @app.task
    def tell(notice: Notice) -> None:
        notices.append((notice.step, "reset" in notice.message and "reset" not in str(notice.details)))

    replies.append(OSError("reset"))
    handle = order.spawn()
    sandbox.drain()
    app.answer(handle, "again")
    assert (handle.result(), notices) == (2, [("charge", True)])


# --- operators --------------------------------------------------------------------------------------------------------


@pytest.mark.combining(2)
@pytest.mark.parametrize("from_scratch", [False, True])
@pytest.mark.parametrize("end", ["cancel", "fail", "again, then cancel"])
def test_a_requeued_task_asks_again(sandbox, app, doubted, done, end, from_scratch):
    if end != "cancel":
        app.answer(doubted, end.partition(",")[0])
    if end != "fail":
        app.engine.cancel_task(doubted.task_id, undo=False)
    sandbox.drain()
    app.engine.requeue_task(doubted.task_id, keep_checkpoints=not from_scratch)
    sandbox.drain()
    assert ("no answer" in question_of(app).question, done) == (True, ["charge"])


def test_a_task_that_was_late_asks_again_after_a_requeue(sandbox, app, deploy, replies, done):
    replies.append(OSError())
    handle = deploy(deadline=60).spawn()
    sandbox.advance(minutes=2)
    app.answer(handle, "fail")
    sandbox.drain()
    assert handle.status() == "failed"
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (question_of(app).step, done) == ("charge", ["charge"])


@both_kinds
def test_a_task_in_doubt_asks_before_its_undo_steps_and_its_successor_asks_too(
    sandbox, app, kind, charge, replies, done
):
    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        ctx.on_failure("release", done.append, "release")
        await ctx.step(ONCE, charge)

    replies.append(OSError())
    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (question_of(app).step, done) == ("dura.undo", ["charge"])
    app.answer(handle, "fail")
    sandbox.drain()
    assert (done, app.engine.open_questions()) == (["charge", "release"], [])
    successor = app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (question_of(app).task_id, done) == (successor.task_id, ["charge", "release"])


def test_a_restart_begins_without_the_doubts_of_the_round_before(sandbox, app, charge, replies, done):
    @app.task
    def monthly(ctx: Context, month: int) -> None:
        with suppress(StepFailed):
            ctx.step(ONCE, charge)
        if month == 1:
            ctx.restart(2)

    replies.append(OSError())
    handle = monthly.spawn(1)
    sandbox.drain()
    app.answer(handle, "fail")
    assert (handle.result(), done) == (None, ["charge"] * 2)


# --- two workers ------------------------------------------------------------------------------------------------------


def test_the_store_lets_only_one_holder_begin_a_call(engine):
    def begin(task):
        holder = Holder(task.run_id, task.claim_token)
        return engine.database.write(lambda tx: once_steps.begin(tx, holder, "charge", ["charge"], None))

    engine.spawn_task(name="order", params=None)
    first = engine.claim_task(worker_id="a")
    assert begin(first)
    engine.release_task(first.task_id)
    second = engine.claim_task(worker_id="b")
    assert not begin(second)
    with pytest.raises(LeaseLost):
        begin(first)


@both_kinds
def test_the_late_result_of_a_worker_that_lost_the_task_answers_the_question(sandbox, app, kind, done):
    def charge() -> str:
        done.append("charge")
        app.engine.release_task(handle.task_id)
        (other := threading.Thread(target=lambda: (sandbox.drain(), app.engine.close()))).start()
        other.join()
        done.append(f"asked about {question_of(app).step}")
        return "ch_1"

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> str:
        return await ctx.step(ONCE, charge)

    handle = order.spawn()
    assert (handle.result(), done) == ("ch_1", ["charge", "asked about charge"])


# --- deploys ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("step", ["charge", Step("pay", was="charge", once=True)], ids=["no once", "renamed"])
def test_a_doubt_and_its_answer_survive_a_deploy(app, deploy, doubted, done, step):
    deploy(step)
    app.answer(doubted, {"result": {"number": 7}})
    assert (doubted.result(), done) == (7, ["charge"])


def test_a_step_that_has_lost_once_is_retried_as_usual_after_its_answer(
    sandbox, app, deploy, doubted, replies
):
    deploy("charge")
    replies.append(OSError())
    app.answer(doubted, "again")
    sandbox.advance(minutes=1)
    assert doubted.result() == 3


@pytest.mark.parametrize("name", ["charge", "pay"])
def test_a_doubt_is_known_under_both_names_of_a_renamed_step(sandbox, app, deploy, replies, done, name):
    replies.append(OSError())
    handle = deploy(Step("pay", was="charge", once=True)).spawn()
    sandbox.drain()
    app.engine.cancel_task(handle.task_id, undo=False)
    deploy(Step(name, once=True))
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert (question_of(app).step, done) == (name, ["charge"])


def test_a_call_that_failed_before_the_step_had_once_is_not_repeated(sandbox, app, deploy, replies, done):
    replies.append(OSError("reset"))
    handle = deploy("charge").spawn()
    sandbox.drain()
    deploy(ONCE)
    sandbox.advance(minutes=1)
    assert ("OSError: reset" in question_of(app).question, done) == (True, ["charge"])
    app.answer(handle, "again")
    assert handle.result() == 2


# --- async tasks ------------------------------------------------------------------------------------------------------


def test_parallel_steps_ask_their_own_questions_while_the_others_go_on(sandbox, app, charge, replies, done):
    @app.task
    async def order(ctx: AsyncContext) -> list[int]:
        async def pay(who):
            return (await ctx.scope(who).step(ONCE, charge)).number

        async def pack():
            await ctx.sleep("pause", 60)
            await ctx.step("pack", done.append, "pack")

        return (await asyncio.gather(pay("ada"), pay("bob"), pack()))[:2]

    replies += [OSError(), OSError()]
    handle = order.spawn()
    sandbox.advance(minutes=2)
    assert done == ["charge", "charge", "pack"]
    app.answer(handle, "again", question="bob/charge")
    sandbox.drain()
    app.answer(handle, {"result": {"number": 7}}, question="ada/charge")
    assert handle.result() == [7, 4]


def test_a_call_that_was_cancelled_is_asked_about_when_the_function_makes_it_again(sandbox, app, done):
    @app.task
    async def order(ctx: AsyncContext) -> None:
        began = asyncio.Event()

        async def charge() -> None:
            done.append("charge")
            began.set()
            await asyncio.Event().wait()

        paying = asyncio.ensure_future(ctx.step(ONCE, charge))
        if ctx.attempt == 1:
            await ctx.step("watch", began.wait)
            paying.cancel()
            await asyncio.wait([paying])
            raise OSError
        await paying

    handle = order.spawn()
    sandbox.advance(minutes=1)
    assert "interrupted" in question_of(app).question
    app.answer(handle, "done")
    assert (handle.result(), done) == (None, ["charge"])


def test_a_timeout_around_the_step_withdraws_its_question(sandbox, app, charge, replies, done):
    @app.task
    async def order(ctx: AsyncContext) -> str:
        try:
            await asyncio.wait_for(ctx.step(ONCE, charge), 3600)
        except TimeoutError:
            await ctx.sleep("pause", 3600)
        return "given up"

    replies.append(OSError())
    handle = order.spawn()
    sandbox.drain()
    assert question_of(app).step == "charge"
    sandbox.advance(minutes=90)
    assert app.engine.open_questions() == []
    sandbox.advance(hours=1)
    assert (handle.result(), done) == ("given up", ["charge"])


# --- the rest ---------------------------------------------------------------------------------------------------------


def test_check_replay_asks_only_after_an_exception(sandbox, app, deploy, replies, done):
    order = deploy()
    assert sandbox.check_replay(order).result() == 1
    replies.append(OSError())
    handle = sandbox.check_replay(order)
    app.answer(handle, "again")
    assert handle.result() == 3


def test_once_is_a_boolean_and_not_for_transactions(app):
    with pytest.raises(InvalidValue, match="once must be True or False"):
        Step("charge", once="no")

    @app.task
    def order(ctx: Context) -> None:
        ctx.transaction(ONCE, lambda tx: None)

    with pytest.raises(TaskFailed, match="remove once=True"):
        order.spawn().result()
