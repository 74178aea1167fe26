"""A run that a stop has interrupted shows on its task's page, and raises no alarm."""

import asyncio
import threading
from contextlib import closing

import pytest

from dura import Dura, Monitor
from dura.cli import main
from dura.records import Want
from dura.workers.run_handler import give_back_runs


def page_of(path, task_id, capsys):
    main(["task", str(path), task_id])
    return capsys.readouterr().out


@pytest.mark.parametrize("has_begun", [True, False])
def test_only_a_run_that_has_begun_names_its_stopped_worker(engine, path, capsys, has_begun):
    task_id = engine.spawn_task(name="export", params={}).task_id
    give_back_runs(engine, [engine.claim_task(worker_id="web1:90:worker_1")], 5, have_begun=has_begun)
    engine.complete_run(run_id=engine.claim_task(worker_id="web2:77:worker_1").run_id)
    page = " ".join(page_of(path, task_id, capsys).split())
    assert ("worker stopped web1:90 → web2:77" in page) == has_begun
    with Monitor(path, clock=engine.now) as monitor:
        assert not any(each.lost for each in monitor.snapshot(Want(workers=True)).workers)


def test_an_async_task_that_outlasts_the_grace_period_shows_it(path, capsys):
    app, began = Dura(path), threading.Event()

    @app.task
    async def export() -> None:
        began.set()
        await asyncio.Event().wait()

    with closing(app.engine):
        handle = export.spawn()
        with app.workers(1, grace=0):
            assert began.wait(60)
    assert "worker stopped" in page_of(path, handle.task_id, capsys)
