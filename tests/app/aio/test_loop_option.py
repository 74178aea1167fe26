"""`--borrowed-loop` decides on which loop the tests' async tasks run. If it had no effect, all other tests would still pass."""

import asyncio
import threading

import pytest

from dura import Dura

pytestmark = pytest.mark.borrowed


async def place() -> tuple[str, str]:
    return type(asyncio.get_running_loop()).__module__.partition(".")[0], threading.current_thread().name


def test_a_sandbox_runs_on_the_chosen_loop(app, pytestconfig):
    library, _ = app.task(place).spawn().result()
    assert library == (pytestconfig.getoption("--borrowed-loop") or "dura")


def test_workers_run_on_the_chosen_loop(ready_file, pytestconfig):
    app, chosen = Dura(ready_file), pytestconfig.getoption("--borrowed-loop")
    handle = app.task(place).spawn()
    with app.workers(1):
        library, thread = handle.result(timeout=60)
    assert (library, thread == "dura-loop") == (chosen or "dura", chosen is None)
