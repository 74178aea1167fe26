"""Tasks that ask again and again, ask several people at once, or begin anew, keep a small history."""

from datetime import timedelta
from typing import Any

from app.stored import stored
from dura import AsyncContext, Context, Dura, EventTimeout, GiveUp, Question, StepFailed
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rounds


def test_a_poll_asks_until_there_is_an_answer_and_keeps_one_row(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def build(ctx: Context) -> str:
        return ctx.poll("built", ask, "b1", every=30)

    def ask(name: str) -> str | None:
        done.append(sandbox.now)
        return f"{name} is built" if len(done) == 100 else None

    handle = build.spawn()
    sandbox.advance(minutes=40)
    assert len(done) == 81
    assert stored(app, "SELECT count(*) FROM runs") == [(1,)]
    assert stored(app, "SELECT step_name, event_name FROM waits") == [("built", "dura.poll")]
    sandbox.advance(hours=1)
    assert handle.result() == "b1 is built"
    assert done[99] - done[0] == timedelta(seconds=99 * 30)  # type: ignore[operator]
    assert stored(app, "SELECT count(*) FROM waits") == [(0,)]


def test_a_poll_gives_up_when_its_time_is_over(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def build(ctx: Context, default: bool) -> bool | str:
        if default:
            return ctx.poll("built", ask, every=30, timeout=100, default="never")
        try:
            ctx.poll("built", ask, every=30, timeout=100)
        except EventTimeout as error:
            return str(error)
        return "built"

    def ask() -> bool:
        done.append(sandbox.now)
        return False

    first = build.spawn(True)
    sandbox.advance(minutes=5)
    assert first.result() == "never"
    assert len(done) == 5
    assert done[-1] - done[0] == timedelta(seconds=100)  # type: ignore[operator]
    second = build.spawn(False)
    sandbox.advance(minutes=5)
    assert "'built' did not come in time" in str(second.result())


def test_failures_of_a_poll_count_between_two_answers_only(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def build(ctx: Context) -> int:
        try:
            return ctx.poll("built", ask, every=10)
        except StepFailed:
            return -1

    def ask() -> int | None:
        done.append(1)
        if len(done) > 30 or len(done) % 4:
            raise ConnectionError("away")
        return None

    handle = build.spawn()
    sandbox.advance(hours=2)
    assert handle.result() == -1
    assert len(done) == 28 + 5


def test_an_async_task_polls_while_another_branch_waits(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    import asyncio

    @app.task
    async def build(ctx: AsyncContext) -> Any:
        return await asyncio.gather(
            ctx.poll("built", ask, every=30), ctx.sleep("nap", 45), ctx.wait_for_event("go", str)
        )

    async def ask() -> str | None:
        done.append(sandbox.now)
        return "built" if len(done) == 4 else None

    handle = build.spawn()
    sandbox.advance(seconds=50)
    app.emit("go", "gone")
    sandbox.advance(minutes=5)
    assert handle.result() == ["built", None, "gone"]
    assert done[-1] - done[0] == timedelta(seconds=90)  # type: ignore[operator]


def test_people_are_asked_at_once_and_the_task_is_woken_by_the_last_answer(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    def contract(ctx: Context) -> list[object]:
        done.append("run")
        return ctx.ask_all(
            Question("legal", "Is it legal?", to="legal"),
            Question("price", "What does it cost?", int, details={"for": "o1"}, to="finance"),
        )

    handle = contract.spawn()
    sandbox.drain()
    assert [asked.step for asked in app.engine.open_questions()] == ["legal", "price"]
    app.answer(handle, 5, question="price")
    sandbox.drain()
    assert done == ["run"]
    assert [asked.step for asked in app.engine.open_questions()] == ["legal"]
    app.answer(handle, True, question="legal")
    assert handle.result() == [True, 5]
    assert done == ["run", "run"]


@both_kinds
def test_questions_that_nobody_answers_in_time_have_their_defaults(
    kind: str, app: Dura, sandbox: Sandbox
) -> None:
    questions = Question("legal", "Legal?", default=False), Question("price", "Price?", int, default=0)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> list[object]:
        return await ctx.ask_all(*questions, timeout=60)

    handle = job.spawn()
    sandbox.drain()
    app.answer(handle, 7, question="price")
    sandbox.advance(minutes=2)
    assert handle.result() == [False, 7]


def test_a_task_that_restarts_itself_forgets_its_steps_and_keeps_its_id(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    days = rounds(app.engine.db_path, 200)

    @app.task
    def daily(ctx: Context, day: int, word: str = "a") -> str:
        ctx.step("work", done.append, (day, word))
        job.spawn()
        ctx.sleep("night", timedelta(days=1))
        if day == 2:
            ctx.restart(3, word="b")
        if day == days:
            return "done"
        return ctx.restart(day + 1, word)

    @app.task
    def job() -> None: ...

    handle = daily.spawn(1)
    sandbox.advance(days=days + 1)
    assert handle.result() == "done"
    assert done[:4] == [(1, "a"), (2, "a"), (3, "b"), (4, "b")]
    assert len(done) == days
    assert app.engine.task_counts_by_name_and_state()["job"]["completed"] == days
    kept = stored(app, f"SELECT count(*) FROM runs WHERE task_id = '{handle.task_id}'")
    assert kept[0][0] <= 21
    assert stored(app, f"SELECT count(*) FROM checkpoints WHERE task_id = '{handle.task_id}'") == [(3,)]


def test_an_async_task_can_restart_itself_with_the_same_arguments(
    app: Dura, sandbox: Sandbox, done: list[object]
) -> None:
    @app.task
    async def daily(ctx: AsyncContext, name: str) -> int:
        await ctx.step("work", done.append, name)
        if len(done) < 3:
            await ctx.restart()
        return len(done)

    assert daily.spawn("x").result() == 3
    assert done == ["x"] * 3


def test_attempts_count_anew_after_a_restart(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def daily(ctx: Context) -> int:
        ctx.step("work", work)
        if len(done) < 16:
            ctx.restart()
        return len(done)

    def work() -> None:
        done.append(1)
        if len(done) % 4:
            raise ConnectionError("away")

    handle = daily.spawn()
    sandbox.advance(hours=1)
    assert handle.result() == 16


def test_what_gives_up_ends_a_poll_at_once(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def build(ctx: Context) -> None:
        ctx.poll("built", ask, every=10)

    def ask() -> bool:
        done.append(1)
        if len(done) == 2:
            raise GiveUp("it never will be")
        return False

    handle = build.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), len(done)) == ("failed", 2)


@both_kinds
def test_a_task_that_is_cancelled_in_its_last_step_is_undone_instead_of_restarted(
    kind: str, app: Dura, sandbox: Sandbox, done: list[object]
) -> None:

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("undo", done.append, "undone")
        await ctx.step("last", app.engine.cancel_task, ctx.task_id)
        await ctx.restart()

    handle = job.spawn()
    sandbox.drain()
    assert (handle.status(), done) == ("cancelled", ["undone"])
