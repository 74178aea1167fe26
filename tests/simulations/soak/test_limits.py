"""A limit holds over four processes that are killed again and again. The test prints how much of it was used."""

import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from simulations.soak.limited import LIMIT, make_app
from support.processes import forked
from support.processes.waiting import wait_until
from support.runner.searching import SOAK
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.slow]

KILLS, MAILS_BETWEEN_KILLS = (11, 250) if SOAK else (2, 50)
MAILS: Final = (KILLS + 1) * MAILS_BETWEEN_KILLS


@pytest.mark.parametrize("kind", ["per queue", "per key"])
def test_a_limit_is_reached_and_never_exceeded(path: Address, tmp_path: Path, kind: str) -> None:
    app = make_app(path, tmp_path)
    for _ in range(MAILS):
        app.tasks[kind].spawn()

    def start() -> subprocess.Popen[bytes]:
        return forked.Popen([sys.executable, Path(__file__).with_name("limited.py"), path, tmp_path])

    def have_sent(mails: int) -> bool:
        return app.engine.task_counts_by_state().get("completed", 0) >= mails

    workers = [start() for _ in range(4)]
    try:
        for kill in range(KILLS):
            wait_until(partial(have_sent, (kill + 1) * MAILS_BETWEEN_KILLS))
            workers[kill].kill()
            workers.append(start())
        wait_until(partial(have_sent, MAILS))
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()

    sent = [map(float, line.split()) for line in (tmp_path / "sent").read_text().splitlines()]
    connections, starts, ends = zip(*sent, strict=True)
    assert set(connections) == set(range(LIMIT))
    assert app.engine.check() == ()
    used = (sum(ends) - sum(starts)) / (max(ends) - min(starts)) / LIMIT
    sys.stdout.write(f"{kind}: {used:.1%} of the limit was used, with {KILLS} kills\n")
