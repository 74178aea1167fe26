"""A task with `once=True` is called at most once, as a step with that option is."""

import asyncio
import threading
from contextlib import closing

import pytest

from dura import Context, Dura, Every, GiveUp, InvalidValue, Limit, RetryAfter, TaskFailed, raise_if_cancelled
from support.processes.waiting import wait_until

kinds = pytest.mark.parametrize("is_async", [False, True], ids=["ordinary", "async"])


def importer(app, is_async, done, errors, **options):
    def load(file: str, timeout: int = 5) -> int:
        done.append(file)
        if errors:
            raise errors.pop()
        return timeout

    async def aload(file: str, timeout: int = 5) -> int:
        return load(file, timeout)

    return app.task(name="load", once=True, **options)(aload if is_async else load)


@kinds
def test_it_gets_its_arguments_and_returns_its_result(app, sandbox, done, is_async):
    load = importer(app, is_async, done, [RetryAfter(60)], limit=Limit("file:{file}", 1))
    handle = load.spawn("a.csv", timeout=7)
    sandbox.advance(60)
    assert (handle.result(), done) == (7, ["a.csv"] * 2)


@kinds
@pytest.mark.parametrize(
    ("answer", "calls", "state"),
    [({"result": 3}, 1, "completed"), ("again", 2, "completed"), ("fail", 1, "failed")],
)
def test_after_an_exception_it_asks(app, sandbox, done, is_async, answer, calls, state):
    handle = importer(app, is_async, done, [ConnectionError("reset")]).spawn("a.csv")
    sandbox.advance(hours=1)
    assert (len(app.engine.open_questions()), len(done)) == (1, 1)
    app.answer(handle.task_id, answer)
    sandbox.drain()
    assert (len(done), handle.status()) == (calls, state)


@kinds
@pytest.mark.parametrize("error", [GiveUp("no such file"), FileNotFoundError("a.csv")], ids=type)
def test_a_decision_fails_it_and_a_requeue_calls_it_again(app, sandbox, done, is_async, error):
    handle = importer(app, is_async, done, [error], give_up_on=FileNotFoundError).spawn("a.csv")
    with pytest.raises(TaskFailed) as failure:
        handle.result()
    assert failure.value.kind == type(error).__name__
    app.engine.requeue_task(handle.task_id)
    assert (handle.result(), len(done)) == (5, 2)


def test_a_stop_in_the_middle_makes_the_next_pool_ask(path):
    app, began = Dura(path), []

    @app.task(once=True)
    async def load() -> None:
        began.append(True)
        await asyncio.Event().wait()

    with closing(app.engine):
        load.spawn()
        with app.workers(1, grace=0):
            wait_until(lambda: began)
        with app.workers(1):
            wait_until(app.engine.open_questions)
    assert began == [True]


def test_after_its_timeout_it_asks(path):
    app, began = Dura(path), threading.Semaphore(1)

    @app.task(once=True, timeout=0.05)
    def load() -> None:
        assert began.acquire(blocking=False)
        wait_until(raise_if_cancelled)

    with closing(app.engine), app.workers(1):
        load.spawn()
        wait_until(app.engine.open_questions)
        assert "timeout" in app.engine.open_questions()[0].question


@kinds
def test_it_may_spawn_but_not_wait(app, sandbox, done, is_async):
    child = app.task(name="child")(lambda: done.append("child"))

    def load() -> None:
        child.spawn().result()

    async def aload() -> None:
        await (await child.aspawn()).aresult()

    app.task(name="load", once=True)(aload if is_async else load).spawn()
    sandbox.drain()
    (question,) = app.engine.open_questions()
    assert ("has once=True" in question.question, done) == (True, ["child"])


def test_it_is_refused_with_a_context_and_as_the_function_of_a_step(app, sandbox, done):
    load = importer(app, False, done, [])

    def flow(ctx: Context) -> None:
        ctx.step("load", load, "a.csv")

    with pytest.raises(InvalidValue, match="Give that option to its steps"):
        app.task(once=True)(flow)
    with pytest.raises(TaskFailed, match="would ignore its once"):
        app.task(flow).spawn().result()
    assert done == []


def test_its_schedule_gives_it_only_the_latest_held_time(app, sandbox, done):
    app.schedule("load", Every("1h"), importer(app, False, done, []), "a.csv")
    sandbox.add(app)
    app.engine.pause_queue("default")
    sandbox.advance(hours=5, minutes=30)
    app.engine.resume_queue("default")
    sandbox.drain()
    assert len(done) == 2
