"""Workers on a store that has moved exit, and say where it went."""

import subprocess
import sys
import threading

import pytest

from dura import AsyncContext, Context, Dura, StoreMoved, run_worker
from dura.db.tables.moved_marker import Mark, mark_of, set_mark
from support.processes import forked
from support.processes.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from dura import Dura
app = Dura({path!r})
@app.task
def job() -> None: ...
"""


def move(engine) -> None:
    engine.database.write(lambda tx: set_mark(tx, Mark("1", "moved", "/new/place.db")))


@pytest.mark.parametrize("processes", ["1", "2"])
def test_the_command_exits(store, path, tmp_path, processes):
    (tmp_path / "moved_shop.py").write_text(PROGRAM.format(path=str(path)))
    store.spawn_task(name="job", params={})
    command = [sys.executable, "-m", "dura", "worker", "moved_shop:app", "--processes", processes]
    with forked.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as worker:
        try:
            wait_until(lambda: store.task_counts_by_state() == {"completed": 1})
            move(store)
            printed = worker.communicate(timeout=60)[1]
        finally:
            worker.kill()
    assert worker.returncode == 3
    assert printed.endswith(
        "has moved to /new/place.db, so its workers have stopped. Restart them with the new path or URL.\n"
    )
    assert "Traceback" not in printed


def test_a_single_worker_raises(store):
    move(store)
    with pytest.raises(StoreMoved, match="has moved to") as raised:
        run_worker(store, handlers={}, worker_id="w", stop_event=threading.Event())
    assert raised.value.for_good


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_in_hand_does_not_keep_its_pool(store, path, is_async, caplog):
    app = Dura(path)
    app.use(store)

    @app.task
    def ordinary(ctx: Context) -> None:
        ctx.step("move", move, store)

    @app.task
    async def concurrent(ctx: AsyncContext) -> None:
        await ctx.step("move", move, store)

    (concurrent if is_async else ordinary).spawn()
    with pytest.raises(StoreMoved), app.workers(1, grace=3600):
        wait_until(
            lambda: (
                store.database.read(mark_of)
                and not any(each.name == "dura-workers" for each in threading.enumerate())
            )
        )
    assert "left the outcome of task" not in caplog.text
