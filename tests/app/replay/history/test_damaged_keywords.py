"""A stored keyword that dura does not know is damage. It is never replayed as a result, and decides no effect."""

import json
from contextlib import closing

import pytest

from cli.program.shop import run_command
from dura import ActionRefused, AsyncContext, Context, DamagedValue, Dura, Every, GiveUp, RetryStrategy, Step
from dura.retry import UNREADABLE_STRATEGY_DELAY
from support.processes.waiting import wait_until
from support.stores.stores import rows


@pytest.fixture(params=["ordinary", "async"])
def order(request, app, done):
    """A task that charges, is held up in the way that its argument names, and ships."""
    failed = set()

    def note(what, how):
        if what == how and how not in failed:
            failed.add(how)
            raise OSError("the service is down")
        if what == "ship" and how == "refund":
            raise GiveUp("sold out")
        done.append(what)

    refund = Step("refund", retry=RetryStrategy(kind="fixed", base_seconds=60))
    waits = {
        "sleep": lambda ctx: ctx.sleep("pause", 60),
        "refund": lambda ctx: ctx.step("pack", int),
        "retry": lambda ctx: ctx.step("pack", note, "retry", "retry"),
        "doubt": lambda ctx: ctx.step(Step("pack", once=True), note, "doubt", "doubt"),
        "accident": lambda ctx: ctx.step(Step("pack", attempts=1), note, "accident", "accident"),
    }

    def ordinary(ctx: Context, how: str) -> None:
        ctx.step("charge", note, "charge", how)
        ctx.on_failure(refund, note, "refund", how)
        waits[how](ctx)
        ctx.step("ship", note, "ship", how)

    async def awaited(ctx: AsyncContext, how: str) -> None:
        await ctx.step("charge", note, "charge", how)
        ctx.on_failure(refund, note, "refund", how)
        await waits[how](ctx)
        await ctx.step("ship", note, "ship", how)

    return app.task(name="order", ask_before_undo=True)(awaited if request.param == "async" else ordinary)


def spawn(app, how):
    retry = RetryStrategy(kind="fixed", base_seconds=600)
    return app.engine.spawn_task(name="order", params={"how": how}, retry=retry).task_id


def respell(app, column, old, new):
    table, name = column.split(".")
    sql = f"UPDATE {table} SET {name} = replace({name}, ?, ?) WHERE {name} LIKE ? RETURNING 1"
    assert rows(app.engine.db_path, sql, f'"{old}"', f'"{new}"', f'%"{old}"%')


def state_of(app, task_id):
    return app.engine.get_task(task_id).state


def assert_failed_for_damage(app, task_id, place):
    latest = "SELECT failure_reason FROM runs WHERE task_id = ? ORDER BY attempt DESC"
    reason = json.loads(rows(app.engine.db_path, latest, task_id)[0][0])
    assert (state_of(app, task_id), reason["type"]) == ("failed", "DamagedValue")
    assert place in reason["message"]


@pytest.mark.parametrize("cancels", [False, True])
def test_an_unknown_kind_of_outcome_fails_its_task_until_it_is_corrected(app, sandbox, order, done, cancels):
    task_id = spawn(app, "sleep")
    sandbox.drain()
    rows(app.engine.db_path, "UPDATE checkpoints SET kind = 'novel' WHERE checkpoint_name = 'charge'")
    if cancels:
        app.engine.cancel_task(task_id)
    sandbox.advance(90)
    assert_failed_for_damage(app, task_id, "checkpoints.kind of step 'charge'")
    assert done == ["charge"]
    assert "checkpoints.kind is not a kind of outcome" in repr(app.engine.check())

    rows(app.engine.db_path, "UPDATE checkpoints SET kind = NULL WHERE kind = 'novel'")
    app.engine.requeue_task(task_id)
    sandbox.advance(90)
    assert (state_of(app, task_id), done) == (
        ("cancelled", ["charge", "refund"]) if cancels else ("completed", ["charge", "ship"])
    )


def test_a_pool_fails_an_async_task_whose_history_is_damaged(path):
    app = Dura(path)

    @app.task
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", int)
        await ctx.wait_for_event("paid")

    with closing(app.engine), app.workers(1):
        task_id = order.spawn().task_id
        wait_until(lambda: state_of(app, task_id) == "sleeping")
        rows(path, "UPDATE checkpoints SET kind = 'novel'")
        app.emit("paid")
        wait_until(lambda: state_of(app, task_id) == "failed")
        assert_failed_for_damage(app, task_id, "checkpoints.kind")
        rows(path, "UPDATE checkpoints SET kind = NULL")


def test_an_unknown_state_of_an_ending_fails_its_task_until_it_is_corrected(app, sandbox, order, done):
    task_id = spawn(app, "refund")
    sandbox.drain()
    respell(app, "tasks.ending", "failed", "novel")
    sandbox.advance(90)
    assert_failed_for_damage(app, task_id, "tasks.ending")
    assert "tasks.ending does not say how the task ends" in repr(app.engine.check())
    with pytest.raises(DamagedValue):
        app.engine.requeue_task(task_id)
    assert done == ["charge"]

    respell(app, "tasks.ending", "novel", "failed")
    app.engine.requeue_task(task_id)
    sandbox.advance(90)
    assert (state_of(app, task_id), done) == ("failed", ["charge", "refund"])


def test_an_unknown_answer_about_a_step_in_doubt_is_asked_for_again(app, sandbox, order, done):
    task_id = spawn(app, "doubt")
    sandbox.drain()
    app.engine.answer_question(task_id=task_id, answer="again")
    respell(app, "events.payload", "again", "novel")
    sandbox.advance(90)
    assert (len(app.engine.open_questions(task_id)), done) == (1, ["charge"])

    app.engine.answer_question(task_id=task_id, answer="again")
    sandbox.drain()
    assert (state_of(app, task_id), done) == ("completed", ["charge", "doubt", "ship"])


def test_an_unknown_retry_strategy_gives_a_step_a_fixed_pause(app, sandbox, order, done):
    task_id = spawn(app, "retry")
    respell(app, "tasks.retry_strategy", "fixed", "novel")
    sandbox.advance(UNREADABLE_STRATEGY_DELAY - 1)
    assert done == ["charge"]
    sandbox.advance(2)
    assert (state_of(app, task_id), done) == ("completed", ["charge", "retry", "ship"])
    assert "tasks.retry_strategy is not a retry strategy" in repr(app.engine.check())
    respell(app, "tasks.retry_strategy", "novel", "fixed")


@pytest.mark.parametrize("word", ["once", "skip"], ids=["missed", "overlap"])
@pytest.mark.parametrize("added", [False, True])
def test_a_schedule_with_an_unknown_rule_spawns_nothing_and_stops_no_other(app, sandbox, done, added, word):
    @app.task
    def report(kind: str) -> None:
        done.append(kind)

    make = app.add_schedule if added else app.schedule
    make("damaged", Every(3600, missed="once", overlap="skip"), report, "damaged")
    make("sound", Every(3600, missed="all"), report, "sound")
    sandbox.add(app)
    respell(app, "dura_schedules.value", word, "novel")
    sandbox.advance(3660)
    assert done == ["sound"]
    with pytest.raises(ActionRefused, match="cannot be read"):
        app.engine.run_schedule("damaged")


def test_an_unknown_stage_of_a_copy_lets_nothing_be_written(app, order):
    mark = json.dumps({"copy_id": "1", "stage": "novel", "other": "new.db"})
    path = app.engine.db_path
    rows(path, "INSERT INTO dura_meta VALUES ('copy', ?, ?)", mark, app.engine.database.now())
    with pytest.raises(DamagedValue):
        order.spawn("sleep")
    assert rows(path, "SELECT count(*) FROM tasks") == [(0,)]
    rows(path, "DELETE FROM dura_meta WHERE key = 'copy'")


def test_a_task_that_was_deferred_for_a_newer_release_is_shown_and_finishes(
    app, sandbox, order, done, capsys
):
    note = "a newer release of dura has stored 'novel' as the kind of its retry strategy"
    task_id = spawn(app, "sleep")
    app.engine.defer_run(run_id=app.engine.claim_task(worker_id="worker").run_id, unfit=note)
    assert note in " ".join(run_command(capsys, "task", app.engine.db_path, task_id).out.split())
    sandbox.advance(120)
    assert (state_of(app, task_id), done) == ("completed", ["charge", "ship"])
