"""An idle pool sleeps until another process commits, or the stop event is set."""

import os
import subprocess
import sys
import threading

import pytest

from dura import DurableEngine, run_worker, run_workers
from support.processes.waiting import (
    OWN_CONSOLE,
    press_ctrl_c,
    wait_until,
)
from support.stores.stores import Address

pytestmark = pytest.mark.server


def test_a_pool_whose_stop_event_was_set_before_it_started_ends(store: DurableEngine) -> None:
    stop = threading.Event()
    stop.set()
    run_workers(store, handlers={}, worker_count=3, stop_event=stop)
    run_worker(store, handlers={}, worker_id="w", stop_event=stop)


@pytest.mark.posix(reason="it counts the descriptors in /proc")
def test_a_pool_leaves_neither_thread_nor_descriptor(store: DurableEngine) -> None:
    store.close()
    threads, descriptors = set(threading.enumerate()), len(os.listdir("/proc/self/fd"))
    stop = threading.Event()
    pool = threading.Thread(
        target=run_workers,
        args=(store,),
        kwargs={"handlers": {}, "worker_count": 2, "handle_signals": False, "stop_event": stop},
    )
    pool.start()
    wait_until(lambda: len(set(threading.enumerate()) - threads) >= 3)
    stop.set()
    pool.join(60)
    assert set(threading.enumerate()) <= threads
    assert len(os.listdir("/proc/self/fd")) <= descriptors
    assert store.database.work_signals == []


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt(), RuntimeError("can't start new thread")])
def test_a_worker_that_cannot_start_its_helper_leaves_nothing(
    store: DurableEngine, monkeypatch: pytest.MonkeyPatch, interrupt: BaseException
) -> None:
    threads, start = set(threading.enumerate()), threading.Thread.start

    def interrupted(thread: threading.Thread) -> None:
        if isinstance(interrupt, KeyboardInterrupt):
            start(thread)
        raise interrupt

    monkeypatch.setattr(threading.Thread, "start", interrupted)
    with pytest.raises((KeyboardInterrupt, RuntimeError)):
        run_worker(store, handlers={}, worker_id="w", stop_event=threading.Event())
    wait_until(lambda: set(threading.enumerate()) <= threads)
    wait_until(lambda: store.database.work_signals == [])


_IDLE = """
import sys, threading
from dura import DurableEngine, run_worker, run_workers

engine = DurableEngine(sys.argv[1])
told = engine.spawn_task(name="say", params=None)
handlers = {"say": lambda *_: print("idle", flush=True)}
try:
    WAIT
except KeyboardInterrupt:
    print("interrupted")
engine.close()
# Python ends by SIGINT if the interrupt has passed through an `exec`, as in a late import, even if it was caught afterwards.
sys.exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wait", "said"),
    [
        ("run_workers(engine, handlers=handlers, worker_count=2, poll_interval=3600.0)", "ended"),
        (
            "run_workers(engine, handlers=handlers, worker_count=2, poll_interval=3600.0, handle_signals=False)",
            "interrupted",
        ),
        (
            "run_worker(engine, handlers=handlers, worker_id='w', poll_interval=3600.0, stop_event=threading.Event())",
            "interrupted",
        ),
    ],
    ids=["the pool's signals", "the application's", "a single worker"],
)
def test_ctrl_c_ends_an_idle_wait_at_once(path: Address, wait: str, said: str) -> None:
    program = subprocess.Popen(
        [sys.executable, "-c", _IDLE.replace("WAIT", wait + '\n    print("ended")'), str(path)],
        stdout=subprocess.PIPE,
        text=True,
        **OWN_CONSOLE,
    )
    try:
        assert program.stdout is not None
        assert program.stdout.readline() == "idle\n"
        press_ctrl_c(program.pid)
        assert program.communicate(timeout=60)[0].split() == [said]
        assert program.returncode == 0
    finally:
        program.kill()
        program.wait()
