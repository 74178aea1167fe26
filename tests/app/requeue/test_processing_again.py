"""If `process_task` cannot store an outcome, a second call for the same claimed task executes the same run."""

import gc
from unittest.mock import patch

import pytest

from dura import Context, Dura, GiveUp, process_task
from dura.errors import StoreBusy
from support.stores.claims import claim


def locked(*_, **__):
    raise StoreBusy("the store is locked", path="store")


@pytest.fixture
def app(engine):
    app = Dura(engine.db_path)
    app.use(engine)
    return app


def fail_to_settle(app, task):
    # A captured log record would keep the claim alive through its traceback.
    no_log = patch("logging.Logger.handle", lambda *_: None)
    with no_log, patch("dura.store.claims.settle_and_claim.settle", locked), pytest.raises(StoreBusy):
        process_task(app.engine, handlers=app.handlers(), task=task)
    gc.collect()


def test_the_second_call_has_the_metadata_and_the_steps(app):
    paid = []

    @app.task
    def order(ctx: Context) -> str:
        ctx.step("pay", paid.append, 1)
        return ctx.meta.get("tenant", "nobody")

    handle = order.options(meta={"tenant": "acme"}).spawn()
    task = claim(app.engine)
    fail_to_settle(app, task)
    process_task(app.engine, handlers=app.handlers(), task=task)
    assert (app.engine.get_task(handle.task_id).result, paid) == ("acme", [1])


def test_the_second_call_runs_the_undo_steps(app):
    refunds = []

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refunds.append, 1)
        ctx.step("pay", int)
        raise GiveUp("sold out")

    handle = order.spawn()
    process_task(app.engine, handlers=app.handlers(), task=claim(app.engine))
    task = claim(app.engine)
    with patch("dura.store.steps.task_history.read_history", locked):
        fail_to_settle(app, task)
    process_task(app.engine, handlers=app.handlers(), task=task)
    assert (app.engine.get_task(handle.task_id).state, refunds) == ("failed", [1])
