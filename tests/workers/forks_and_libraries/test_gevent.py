"""Programs that gevent patches, most of them after they have imported dura."""

import os
import re
import subprocess
import sys

import pytest

from dura.base.runtime.locks import LATE_PATCH

pytestmark = [pytest.mark.slow, pytest.mark.posix(reason="the tests install gevent only there")]

SHOP = """
import asyncio, os, signal, threading, time
import gevent.monkey
from dura import Dura, EngineError, keep_alive, run_worker

app = Dura(os.environ["SHOP_STORE"])

@app.task
def job() -> None: ...
"""

PATCH = "gevent.monkey.patch_all()\n"


@pytest.fixture
def run(tmp_path, ready_file):
    def run(program, arguments="shop.py", first=""):
        (tmp_path / "shop.py").write_text(first + SHOP + program)
        done = subprocess.run(
            [sys.executable, *arguments.split()],
            cwd=tmp_path,
            env={**os.environ, "SHOP_STORE": str(ready_file)},
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )
        assert done.returncode == 0, done.stderr
        return done

    return run


@pytest.mark.parametrize(
    "before",
    ["", "app.engine\n", "app.engine\nif os.fork(): os._exit(bool(os.wait()[1]))\n"],
    ids=["unopened", "opened", "forked"],
)
def test_many_greenlets_spawn_at_once(run, before):
    program = """
spawns = gevent.joinall([gevent.spawn(job.spawn) for _ in range(40)], raise_error=True)
reads = gevent.joinall([gevent.spawn(each.value.status) for each in spawns], raise_error=True)
print(len({each.value.task_id for each in spawns}), *{each.value for each in reads})
"""
    assert run(before + PATCH + program).stdout == "40 pending\n"


def test_greenlets_spawn_after_others_have_ended_in_a_process_that_was_patched_first(run):
    program = """
spawns = gevent.joinall([gevent.spawn(job.spawn) for _ in range(40)], raise_error=True)
print(len({each.value.task_id for each in spawns}))
"""
    assert run(program, first="import gevent.monkey\n" + PATCH).stdout == "40\n"


def test_waits_that_would_freeze_raise_an_error(run):
    program = """
handle = job.spawn()
for wait in (
    app.workers().__enter__,
    handle.result,
    lambda: asyncio.run(handle.aresult()),
    lambda: list(handle.stream()),
    keep_alive(app.engine, app.engine.claim_task(worker_id="one"), at_most_secs=600).__enter__,
):
    try:
        wait()
    except EngineError as error:
        print(error)
"""
    assert run(PATCH + program).stdout.count("would freeze this process: gevent monkey-patched") == 5


def test_a_patch_that_leaves_threads_alone_refuses_nothing(run):
    program = """
gevent.monkey.patch_socket()
with app.workers():
    print(job.spawn().result())
"""
    assert run(program).stdout == "None\n"


def test_a_worker_in_the_foreground_logs_an_error_and_runs_its_task(run):
    program = """
handle, stop = job.spawn(), threading.Event()
run_worker(app.engine, handlers={"job": lambda engine, task: stop.set()}, stop_event=stop, worker_id="one")
print(handle.status())
"""
    done = run(PATCH + program)
    assert done.stdout == "completed\n"
    assert LATE_PATCH in done.stderr


def test_the_advised_command_runs_tasks_and_stops(run):
    program = """
@app.task
async def stop() -> None:
    await asyncio.sleep(0.01)
    print("ran")
    os.kill(os.getpid(), signal.SIGTERM)

stop.spawn()
"""
    [command] = re.findall("`python (.*?)`", LATE_PATCH)
    done = run(PATCH + program, f"{command} shop:app")
    assert "ran" in done.stdout.split()
    assert LATE_PATCH not in done.stdout + done.stderr


def test_overlapping_scrapes_end_and_show_new_tasks(run):
    program = """
from dura.metrics import StoreCollector
collector = StoreCollector(app.path, timeout=600)
gevent.monkey.patch_all()
for _ in range(2):
    job.spawn()
    scrapes = gevent.joinall([gevent.spawn(collector.collect) for _ in range(3)], raise_error=True)
    print(sum(sample.value for each in scrapes[0].value if each.name == "dura_tasks" for sample in each.samples))
"""
    assert list(map(float, run(program).stdout.split())) == [1, 2]
