"""The workers of an application are killed again and again, and some of its tasks are cancelled."""

import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from random import Random
from typing import Final

import pytest

from dura import Handle
from simulations.soak.orders import make_app
from support.processes import forked
from support.processes.waiting import wait_until
from support.runner.searching import ONE_SEED, SOAK
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.slow]

SECONDS: Final = 60.0 if SOAK else 5.0
"""How long they are killed."""


def test_each_effect_happens_once_and_is_undone_if_its_order_does_not_complete(
    path: Address, tmp_path: Path
) -> None:
    app, random = make_app(path, tmp_path), Random(ONE_SEED)
    order = app.tasks["order"]

    def start() -> subprocess.Popen[bytes]:
        return forked.Popen([sys.executable, Path(__file__).with_name("orders.py"), path, tmp_path])

    app.engine.task_counts_by_state()
    workers, killed = [start(), start()], set()
    handles: list[Handle[object]] = []
    try:
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            handles.append(order.spawn(len(handles)))
            chance = random.random()
            if chance < 0.02:
                worker = workers.pop(0)
                worker.kill()
                worker.wait()
                killed.add(worker.pid)
                workers.append(start())
            elif chance < 0.2:
                random.choice(handles[-20:]).cancel()
            time.sleep(0.02)
        # On a busy machine, the backlog grows for as long as orders come.
        wait_until(
            lambda: not app.engine.task_counts_by_state().keys() - {"completed", "failed", "cancelled"},
            within=60 + 4 * SECONDS,
        )
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.wait()

    effects = defaultdict(list)
    for line in (tmp_path / "effects").read_text().splitlines():
        task_id, effect, process = line.split()
        effects[task_id, effect].append(int(process))
    # A process may be killed between an effect and its commit.
    assert [key for key, processes in effects.items() if not killed.issuperset(processes[:-1])] == []
    for handle in handles:
        charged, refunded = ((handle.task_id, effect) in effects for effect in ("charge", "refund"))
        if handle.status() == "completed":
            assert charged
            assert not refunded
        else:
            assert refunded or not charged
    assert app.engine.check() == ()
