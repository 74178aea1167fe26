"""A task that drops or repeats work, or gets an outcome for other input, goes on, and dura says so once."""

import asyncio
import json
import logging
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, Limit, Monitor, Step, current_context
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import Want
from dura.redaction import Redaction
from dura.testing import check_deploy
from support.stores.claims import started
from support.stores.stores import dump, rows

pytestmark = pytest.mark.server


def look(engine, task_id=None):
    with Monitor(engine.db_path, clock=engine.now, redaction=Redaction()) as monitor:
        return monitor.snapshot(with_verdict(Want(task_id=task_id)))


def notices(engine):
    return [each for each in problems(look(engine), engine.now()) if each.kind == "other_arguments"]


def said_once(engine, caplog, task_id, words):
    """Check that the log, the page and the notice have these words once each. Returns the record."""
    [line] = [each for each in caplog.records if words in each.getMessage()]
    assert (line.levelno, task_id in line.getMessage()) == (logging.WARNING, True)
    [notice] = notices(engine)
    assert (words in plain(notice.text), notice.task_id, notice.severity) == (True, task_id, "notice")
    detail = look(engine, task_id).task
    [found] = detail.discrepancies
    if found.kind != "spawn":
        assert sum(plain(fact.value).endswith(words) for fact in page_facts(detail, engine.now())) == 1
    return found


def nothing_said(engine, handle):
    return not notices(engine) and not look(engine, handle.task_id).task.discrepancies


# --- a task without a context -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_async", [False, True])
def test_a_retry_and_a_wait_for_a_limit_are_no_discrepancy(sandbox, app, done, is_async):
    @app.task
    def mail() -> None: ...

    def job() -> None:
        mail.spawn()
        done.append("run")
        if len(done) < 3:
            raise OSError("down")

    async def async_job() -> None:
        await asyncio.sleep(0.001)
        job()

    task = app.task(name="job", limit=Limit("jobs"))(async_job if is_async else job)
    handles = [task.spawn(), task.spawn()]
    sandbox.advance("5m")
    assert all(each.status() == "completed" and nothing_said(app.engine, each) for each in handles)


# --- maps -------------------------------------------------------------------------------------------------------------


def batch_of(app, items, *, is_async=False):
    @app.task
    def scan(file: dict[str, str]) -> str:
        return file["name"]

    def batch(ctx: Context) -> list[str]:
        results = list(ctx.map("scan", scan, items))
        ctx.sleep("rest", "1m")
        return results

    async def async_batch(ctx: AsyncContext) -> list[str]:
        results = list(await ctx.map("scan", scan, items))
        await ctx.sleep("rest", "1m")
        return results

    return app.task(name="batch")(async_batch if is_async else batch).spawn()


def test_items_in_another_order_are_the_same_items(sandbox, app):
    items = [{"name": "a"}, {"name": "b"}]
    handle = batch_of(app, items)
    sandbox.drain()
    items.reverse()
    sandbox.advance("2m")
    assert handle.result() == ["b", "a"]
    assert nothing_said(app.engine, handle)


# --- questions --------------------------------------------------------------------------------------------------------


def approved(sandbox, app, invoice, *, is_async=False):
    def settle(ctx: Context) -> None:
        ctx.ask("approval", invoice["text"], details=invoice["details"])
        ctx.step("pay", bool)
        for day in "123":
            ctx.sleep(day, "1m")

    async def async_settle(ctx: AsyncContext) -> None:
        await ctx.ask("approval", invoice["text"], details=invoice["details"])
        await ctx.step("pay", bool)
        for day in "123":
            await ctx.sleep(day, "1m")

    handle = app.task(name="settle")(async_settle if is_async else settle).spawn()
    sandbox.drain()
    app.answer(handle, True)
    sandbox.drain()
    return handle


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("change", [{"details": {"amount": 9000}}, {"text": "Pay 9000?"}])
def test_a_question_that_changes_after_its_answer(sandbox, app, caplog, change, is_async):
    invoice = {"text": "Pay?", "details": {"amount": 100}}
    handle = approved(sandbox, app, invoice, is_async=is_async)
    invoice |= change
    sandbox.advance("5m")
    assert handle.status() == "completed"
    found = said_once(app.engine, caplog, handle.task_id, "changed after it was answered")
    assert json.loads(found.unused) == {"question": invoice["text"], "details": invoice["details"]}
    assert "9000" not in caplog.text.replace(handle.task_id, "")


def test_details_with_their_keys_in_another_order_are_the_same(sandbox, app):
    invoice = {"text": "Pay?", "details": {"amount": 100, "to": "ann"}}
    handle = approved(sandbox, app, invoice)
    invoice["details"] = {"to": "ann", "amount": 100}
    sandbox.advance("5m")
    assert nothing_said(app.engine, handle)


def test_an_answer_that_an_older_release_has_stored_still_counts(sandbox, app):
    handle = approved(sandbox, app, {"text": "Pay?", "details": None})
    older = "UPDATE checkpoints SET state = replace(state, '\"content\"', '\"other\"')"
    app.engine.database.write(lambda tx: tx.changes(older))
    sandbox.advance("5m")
    assert handle.status() == "completed"
    assert nothing_said(app.engine, handle)


def test_a_dry_run_and_the_replay_for_undo_steps_say_nothing(sandbox, app, caplog):
    invoice = {"text": "Pay?", "details": 100}
    handle = approved(sandbox, app, invoice)
    invoice["details"] = 9000
    before = dump(app.engine.db_path)
    assert check_deploy(app).replayed == 1
    assert dump(app.engine.db_path) == before
    handle.cancel()
    sandbox.drain()
    assert nothing_said(app.engine, handle)
    assert "after it was answered" not in caplog.text


# --- former names -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("first", [Step("pay 1", was="charge"), Step("charge")])
def test_steps_that_share_a_key(sandbox, app, done, caplog, first):
    @app.task
    def instalments(ctx: Context) -> None:
        for step in (first, Step("pay 2", was="charge"), Step("pay 3", was="charge")):
            ctx.step(step, lambda: done.append(current_context().step_key()))
            ctx.sleep(f"after {step.name}", "1m")

    handle = instalments.spawn()
    sandbox.advance("5m")
    assert len(set(done)) == 1
    assert (
        said_once(app.engine, caplog, handle.task_id, "gave several steps the same key").step_name == "charge"
    )


def test_a_renamed_step_may_ask_for_its_key_by_both_names(sandbox, app):
    @app.task
    def order(ctx: Context) -> None:
        for month in "12":
            step = Step(f"pay {month}", was=f"charge {month}")
            ctx.step(step, str, ctx.step_key(step))
            assert ctx.step_key(step) == ctx.step_key(f"charge {month}")
            ctx.sleep(month, "1m")

    handle = order.spawn()
    sandbox.advance("5m")
    assert handle.status() == "completed"
    assert nothing_said(app.engine, handle)


def test_a_task_that_restarts_keeps_only_the_discrepancies_of_one_round(sandbox, app):
    @app.task
    def bill(ctx: Context, month: int) -> None:
        for name in "ab":
            ctx.step(Step(name, was=f"charge {month}"), int)
        if month < 3:
            ctx.restart(month + 1)

    handle = bill.spawn(1)
    handle.result()
    assert [each.step_name for each in look(app.engine, handle.task_id).task.discrepancies] == ["charge 3"]


# --- messages ---------------------------------------------------------------------------------------------------------

UNREAD = "ended with an unread message"


@pytest.mark.parametrize("end", ["completed", "failed", "cancelled"])
def test_a_task_that_ends_with_unread_messages(sandbox, app, caplog, end):
    @app.task
    def cart(ctx: Context) -> None:
        ctx.receive("article", str)
        ctx.sleep("check out", "1m")
        if end == "failed":
            raise GiveUp("no")

    handle = cart.spawn()
    for article in ("tea", "milk", "jam"):
        handle.send(article)
    sandbox.drain()
    assert nothing_said(app.engine, handle)
    if end == "cancelled":
        handle.cancel()
    sandbox.advance("2m")
    assert handle.status() == end
    assert said_once(app.engine, caplog, handle.task_id, UNREAD).kind == "unread_message"


@pytest.mark.parametrize("undoes", [False, True])
def test_a_requeue_that_reads_the_message_ends_the_notice(sandbox, app, done, undoes):
    @app.task
    def cart(ctx: Context) -> None:
        if undoes:
            ctx.on_failure("release", int)
        if not done:
            raise GiveUp("no")
        done.append(ctx.receive("article", str))

    handle = cart.spawn()
    handle.send("tea")
    sandbox.drain()
    assert len(notices(app.engine)) == 1
    done.append("mended")
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert done == ["mended", "tea"]
    assert nothing_said(app.engine, handle)


def test_a_pool_notices_a_message_that_comes_while_the_function_returns(path, caplog):
    app = Dura(path)

    @app.task
    def job(is_written_to: bool) -> None:
        if is_written_to:
            app.engine.send_message(task_id=current_context().task_id, message="late")

    handles = [job.spawn(number == 3) for number in range(8)]
    with app.workers(4):
        for handle in handles:
            handle.result(60)
    said_once(app.engine, caplog, handles[3].task_id, UNREAD)
    app.engine.close()


def test_a_log_handler_may_write_to_the_store(engine):
    class Spawning(logging.Handler):
        def emit(self, record):
            engine.spawn_task(name="report", params=record.getMessage())

    task = started(engine)
    engine.send_message(task_id=task.task_id, message="late")
    logging.getLogger("dura").addHandler(handler := Spawning(logging.WARNING))
    try:
        engine.complete_run(run_id=task.run_id, result=None)
    finally:
        logging.getLogger("dura").removeHandler(handler)
    [(params,)] = rows(engine.db_path, "SELECT params FROM tasks WHERE task_name = 'report'")
    assert UNREAD in params


def test_cleanup_removes_the_discrepancies_of_a_task(engine, clock):
    task = started(engine)
    engine.send_message(task_id=task.task_id, message="late")
    engine.cancel_task(task.task_id)
    assert len(rows(engine.db_path, "SELECT 1 FROM dura_discrepancies")) == 1
    clock.advance(60)
    assert engine.cleanup(ttl=timedelta(seconds=1)) == 1
    assert rows(engine.db_path, "SELECT 1 FROM dura_discrepancies") == []
