"""An outage is waited out, and an error that comes again and again is a failure. Neither repeats a function for a write."""

import asyncio
from collections.abc import Iterator
from contextlib import closing

import pytest

from dura import AsyncContext, Context, Dura, Step, StepFailed, StoreError, TaskFailed
from dura.store.claims import outage_retry
from support.postgres.pools import pool, reaches, spawn
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import plain, rows

pytestmark = pytest.mark.server

LARGE = "x" * 100_000


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(outage_retry, "PAUSES", (0, 0))
    monkeypatch.setattr("dura.app.execution.failures.failures.retry_delay", lambda _: 0.0)


@pytest.fixture
def app(path) -> Iterator[Dura]:
    app = Dura(path)
    with closing(app.engine):
        yield app
        assert app.engine.check() == ()


def fail_large(path: str, table: str, column: str, *, times: int = 10**9) -> None:
    """From now on, the server cancels statements that write a large value, as its statement_timeout does."""
    with plain(path) as connection:
        connection.execute_script(f"""
            CREATE SEQUENCE tries;
            CREATE FUNCTION too_slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF nextval('tries') <= {times} THEN PERFORM pg_cancel_backend(pg_backend_pid()), pg_sleep(60); END IF;
                RETURN NEW;
            END $$;
            CREATE TRIGGER too_slow BEFORE INSERT OR UPDATE ON {table} FOR EACH ROW WHEN (length(NEW.{column}) > 50000)
            EXECUTE FUNCTION too_slow()
        """)


def large(calls: list[int]) -> str:
    calls.append(1)
    return LARGE


def tasks_with_a_large_step(app: Dura, calls: list[int]) -> dict[str, object]:
    @app.task
    def ordinary(ctx: Context) -> int:
        return len(ctx.step("export", large, calls))

    @app.task
    async def concurrent(ctx: AsyncContext) -> int:
        both = await asyncio.gather(ctx.step("export", large, calls), ctx.step("small", str, ""))
        return len("".join(both))

    return app.tasks


@both_kinds
def test_a_result_that_always_times_out_leaves_a_step_with_once_in_doubt(app, path, kind):
    calls = []

    @task_of(app, kind)
    async def export(ctx: AsyncContext) -> str:
        return await ctx.step(Step("export", once=True), large, calls)

    handle = export.spawn()
    fail_large(path, "checkpoints", "state")
    with app.workers(1):
        wait_until(app.engine.open_questions)
        assert "cannot be stored" in app.engine.open_questions()[0].details["error"]
        app.answer(handle, {"result": "small"})
        assert (handle.result(60), calls) == ("small", [1])


@pytest.mark.parametrize("kind", ["ordinary", "concurrent"])
def test_a_result_that_always_times_out_is_asked_for_after_one_call(app, path, kind):
    calls = []
    tasks_with_a_large_step(app, calls)[kind].spawn()
    fail_large(path, "checkpoints", "state")
    with app.workers(1):
        wait_until(app.engine.open_questions)
    assert (calls, "statement_timeout" in app.engine.open_questions()[0].details["error"]) == ([1], True)
    assert rows(path, "SELECT step_name, error::json->>'type' FROM dura_failed_calls") == [
        ("export", "NotStorable")
    ]


@pytest.mark.parametrize("kind", ["ordinary", "concurrent"])
def test_timeouts_that_pass_cost_nothing(app, path, kind):
    calls = []
    handle = tasks_with_a_large_step(app, calls)[kind].spawn()
    fail_large(path, "checkpoints", "state", times=7)
    with app.workers(1):
        assert handle.result(60) == len(LARGE)
    assert (calls, app.engine.recent_failures()) == ([1], [])


@pytest.mark.parametrize("is_async", [False, True])
def test_a_task_whose_result_the_server_never_takes_fails_and_is_undone(app, path, is_async):
    calls, undone = [], []

    @app.task(ask_before_undo=False)
    def ordinary(ctx: Context) -> str:
        ctx.on_failure("undo", undone.append, 1)
        return large(calls)

    @app.task(ask_before_undo=False)
    async def concurrent(ctx: AsyncContext) -> str:
        ctx.on_failure("undo", undone.append, 1)
        return large(calls)

    handle = (concurrent if is_async else ordinary).spawn()
    fail_large(path, "tasks", "completed_payload")
    with app.workers(1), pytest.raises(TaskFailed, match="cannot be stored"):
        handle.result(60)
    assert (calls, undone) == ([1, 1], [1])  # The second call is the replay that registers the undo step.


@pytest.mark.parametrize(("times", "state"), [(7, "completed"), (10**9, "failed")])
def test_a_handler_of_the_engine_repeats_the_write_and_not_its_step(app, path, times, state):
    calls = []

    def job(engine, task):
        engine.checkpoint(task_id=task.task_id, step_name="export", fn=lambda: large(calls))

    fail_large(path, "checkpoints", "state", times=times)
    with pool(app.engine, job):
        reaches(app.engine, spawn(app.engine, max_attempts=3), state)
    assert calls == [1]


def test_a_spawn_that_always_times_out_uses_up_the_attempts_of_its_task(app, path):
    child = app.task(name="child")(lambda text: None)

    @app.task(attempts=2)
    def parent(ctx: Context) -> None:
        child.spawn(LARGE)

    fail_large(path, "tasks", "params")
    with app.workers(1), pytest.raises(TaskFailed, match="statement_timeout"):
        parent.spawn().result(60)


def wait_to_be_ended(tx, path: str, calls: list[int], *, ends_itself: bool) -> None:
    calls.append(1)
    if ends_itself:
        tx.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    [(process, _)] = tx.execute(
        "SELECT pg_backend_pid(), set_config('idle_in_transaction_session_timeout', '1', true)"
    )
    wait_until(lambda: not rows(path, "SELECT 1 FROM pg_stat_activity WHERE pid = ?", process))


@pytest.mark.parametrize(("ends_itself", "free"), [(False, 0), (True, 5)])
def test_a_transaction_that_the_server_always_ends_uses_up_its_attempts(app, path, ends_itself, free):
    calls = []

    @app.task
    def job(ctx: Context) -> str:
        try:
            ctx.transaction(Step("book", attempts=2), wait_to_be_ended, path, calls, ends_itself=ends_itself)
        except StepFailed as failure:
            return failure.message
        return "booked"

    with app.workers(1):
        message = job.spawn().result(60)
    assert len(calls) == 2 * (free + 1)
    assert ends_itself or "Move slow work out of the transaction" in message


def test_so_does_a_task_that_opens_the_transaction_itself(app, path):
    calls = []

    def book(*_: object) -> None:
        with app.transaction() as tx:
            wait_to_be_ended(tx, path, calls, ends_itself=True)

    handle = app.task(name="plain", attempts=1)(lambda: book()).spawn()
    with app.workers(1), pytest.raises(TaskFailed):
        handle.result(60)
    with pool(app.engine, book):
        reaches(app.engine, spawn(app.engine), "failed")
    assert len(calls) == 2 * 6


def test_a_call_says_what_has_timed_out(app, path):
    fail_large(path, "state", "value")
    with pytest.raises(StoreError, match=r"Nothing was written.*statement_timeout"):
        app.engine.set_state(namespace="n", key="k", value=LARGE)
