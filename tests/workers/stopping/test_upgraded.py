"""Workers exit when their store gets a newer format."""

import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

from dura import AsyncContext, Context, Dura, DurableEngine, StoreTooNew, run_worker, run_workers
from dura.db.tables import schema_version
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = [pytest.mark.server, pytest.mark.slow]

NEWER = schema_version.VERSION + 1

PROGRAM = """
import pathlib, threading
from dura import Context, Dura
app = Dura({path!r})
def hang() -> None:
    pathlib.Path("begun").touch()
    threading.Event().wait()
@app.task
def quick() -> None:
    pathlib.Path("begun").touch()
@app.task
def endless(ctx: Context) -> None:
    ctx.step("hang", hang)
"""


def set_format(path, version=NEWER):
    rows(path, f"UPDATE state SET value = '{version}' WHERE namespace = 'dura.schema' AND key = 'version'")


def pool_has_ended():
    return not any(each.name == "dura-workers" for each in threading.enumerate())


@pytest.fixture
def start_worker(store, path, tmp_path):
    (tmp_path / "upgraded_shop.py").write_text(PROGRAM.format(path=str(path)))

    @contextmanager
    def start(*options):
        command = [sys.executable, "-m", "dura", "worker", "upgraded_shop:app", "--grace=1s", *options]
        with forked.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as worker:
            try:
                yield worker
            finally:
                worker.kill()

    return start


@pytest.mark.parametrize("task", ["quick", "endless"])
@pytest.mark.parametrize("processes", [1, 2])
def test_the_command_exits(store, path, tmp_path, start_worker, processes, task):
    store.spawn_task(name=task, params={})
    with start_worker(f"--processes={processes}") as worker:
        wait_until((tmp_path / "begun").exists)
        wait_until(lambda: task == "endless" or store.task_counts_by_state() == {"completed": 1})
        wait_until(lambda: len(rows(path, "SELECT pid FROM dura_pools")) >= processes)
        set_format(path)
        printed = worker.communicate(timeout=60)[1]
    assert worker.returncode == 3
    assert "Upgrade this installation of dura" in printed
    assert "Traceback" not in printed


def test_a_single_worker_raises(store, path):
    store.spawn_task(name="job", params=None)
    handlers = {"job": lambda *_: set_format(path)}
    with pytest.raises(StoreTooNew, match=f"version {NEWER}"):
        run_worker(store, handlers=handlers, worker_id="w", stop_event=threading.Event())


def test_an_idle_pool_of_the_engine_raises(store, path):
    set_format(path)
    with pytest.raises(StoreTooNew):
        run_workers(store, handlers={}, worker_count=2)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_in_hand_neither_keeps_its_pool_nor_fails(store, path, is_async, caplog):
    app, ledger = Dura(path), []
    app.use(store)

    def pack() -> None:
        ledger.append("pack")
        set_format(path)

    @app.task
    def ordinary(ctx: Context) -> None:
        ctx.on_failure("refund", ledger.append, "refund")
        try:
            ctx.step("pack", pack)
        except Exception:  # noqa: BLE001
            ctx.step("apologise", ledger.append, "apologise")
        ctx.step("ship", ledger.append, "ship")

    @app.task
    async def concurrent(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", ledger.append, "refund")
        try:
            await ctx.step("pack", pack)
        except Exception:  # noqa: BLE001
            await ctx.step("apologise", ledger.append, "apologise")
        await ctx.step("ship", ledger.append, "ship")

    (concurrent if is_async else ordinary).spawn()
    with pytest.raises(StoreTooNew), app.workers(1, grace=3600):
        wait_until(lambda: ledger and pool_has_ended())
    assert ledger == ["pack"]
    assert rows(path, "SELECT state, attempt FROM runs") == [("running", 1)]
    assert "left the outcome of task" not in caplog.text
    assert "hit an error and keeps running" not in caplog.text


def test_the_error_of_another_store_is_an_ordinary_failure(store, path, tmp_path):
    app, other = Dura(path), tmp_path / "other.db"
    app.use(store)
    DurableEngine(other).close()
    set_format(other)

    @app.task(attempts=1)
    def job() -> None:
        DurableEngine(other)

    job.spawn()
    with app.workers(1):
        wait_until(lambda: store.task_counts_by_state() == {"failed": 1})
