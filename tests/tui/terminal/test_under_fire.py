"""The monitor in a real terminal, while its store's workers are killed, and the monitor too."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.audit import audit_entries
from support.stores.stores import Address
from tui.support.button import LIT
from tui.support.harness import PAUSES
from tui.support.tmux import FOUND, Tmux

pytestmark = [
    pytest.mark.crash,
    pytest.mark.slow,
    pytest.mark.posix(reason="tmux does not run on Windows"),
    pytest.mark.skipif(FOUND is None, reason="tmux is not installed: no real terminal to drive"),
]

POOL = """
import os, sys, time
from dura import DurableEngine, run_workers

path, queue, folder = sys.argv[1:]

def there(name):
    return os.path.exists(os.path.join(folder, name))

def hold(engine, task):
    engine.checkpoint(task_id=task.task_id, step_name="begin", fn=os.getpid)
    while not there("released"):
        engine.extend_claim(run_id=task.run_id, by_secs=3)
        time.sleep(0.2)
    return os.getpid()

def order(engine, task):
    return engine.wait_for_event(
        run_id=task.run_id, task_id=task.task_id, step_name="approval", event_name="approved:ord_1"
    )

def fragile(engine, task):
    if not there("mended"):
        raise ValueError("the shelf is broken")
    return "stored"

run_workers(
    DurableEngine(path), handlers={"hold": hold, "order": order, "fragile": fragile}, worker_count=1, queues=[queue],
    claim_timeout_secs=3, poll_interval=0.2,
)
"""
"""A pool of one worker, in a process of its own."""

StartPool = Callable[[str], "subprocess.Popen[bytes]"]


@pytest.fixture
def live(path: Address) -> Iterator[DurableEngine]:
    engine = DurableEngine(path)
    yield engine
    engine.close()


@pytest.fixture
def start_pool(path: Address, tmp_path: Path) -> Iterator[StartPool]:
    pools: list[subprocess.Popen[bytes]] = []

    def start(queue: str) -> subprocess.Popen[bytes]:
        pools.append(forked.Popen([sys.executable, "-c", POOL, path, queue, tmp_path]))
        return pools[-1]

    yield start
    for pool in pools:
        pool.kill()
        pool.wait()


@pytest.fixture
def terminal(path: Address, live: DurableEngine) -> Iterator[Tmux]:
    words = (sys.executable, "-m", "dura_tui", path, "--refresh", "0.2", "--config", os.devnull)
    terminal = Tmux(words, size=(120, 30))
    yield terminal
    terminal.end()


def test_what_happens_while_workers_are_killed_is_seen_and_acted_upon_and_the_monitor_may_be_killed_too(
    path: Address, tmp_path: Path, live: DurableEngine, start_pool: StartPool, terminal: Tmux
) -> None:
    held = live.spawn_task(name="hold", params=None, queue="slow").task_id
    order = live.spawn_task(name="order", params=None).task_id
    broken = live.spawn_task(name="fragile", params=None, max_attempts=1).task_id

    # The lease of a worker that lives, then of one that is gone, then one that has run out.
    terminal.says("Overview", "● live")
    victim = start_pool("slow")
    terminal.press("3")
    terminal.says("hold", f":{victim.pid} ", "● running")
    assert "died" not in terminal.shown()
    victim.send_signal(signal.SIGKILL)
    victim.wait()
    terminal.says("hold", f":{victim.pid}  died")
    terminal.says("overdue", "Leases 1")

    # The next claim takes the run over, with what its first holder had finished.
    heir = start_pool("slow")
    terminal.until(lambda shown: f":{heir.pid} took over hold" in shown and "overdue" not in shown)
    terminal.press("Enter")
    terminal.says("● running", "hold", "✓ begin", str(victim.pid))
    (tmp_path / "released").touch()
    terminal.says("✓ completed", str(heir.pid))
    assert live.get_task(held).state == "completed"

    # Somebody answers, by keys.
    start_pool("default")
    terminal.press("Escape")
    terminal.says("Leases 0", "PROGRESS")
    terminal.press("4")
    terminal.says("approved:ord_1", "order")
    terminal.press("e")
    terminal.says("Emit an event", "Wakes   ")
    terminal.press("C-t", "C-s")
    terminal.says(f"{LIT}Emit")
    time.sleep(PAUSES["_PAUSE_SECONDS"])  # On a slow machine, earlier keys may have given up waiting.
    terminal.press("y")
    terminal.says("✓ emitted approved:ord_1: woke 1 task")
    wait_until(lambda: live.get_task(order).state == "completed")

    # What failed is mended and requeued, by keys.
    wait_until(lambda: live.get_task(broken).state == "failed")
    (tmp_path / "mended").touch()
    # A digit right after `y` would be taken for the rest of a text.
    terminal.press("Down", "5", "/", "state:failed", "Enter")
    terminal.says("filter state:failed", "fragile", "1 to 1 of 1")
    terminal.press("R")
    terminal.says("Requeue fragile?", "↑↓ choose")
    terminal.press("Enter")
    terminal.says(f"{LIT}Requeue")
    time.sleep(PAUSES["_PAUSE_SECONDS"])  # On a slow machine, earlier keys may have given up waiting.
    terminal.press("y")
    terminal.says("✓ requeued fragile")
    wait_until(lambda: live.get_task(broken).state == "completed")
    assert [entry["action"] for entry in audit_entries(path)] == ["emit", "requeue"]

    # Killed in the middle of its work, it leaves a store that is whole, and shows it again.
    os.kill(terminal.pid, signal.SIGKILL)
    wait_until(lambda: terminal.dead)
    assert live.check() == ()
    terminal.start_again()
    terminal.says("Overview", "● live")
    terminal.press("5")
    terminal.says("1 to 3 of 3", "✓ completed")
