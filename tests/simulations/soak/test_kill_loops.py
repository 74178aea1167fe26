"""Programs that share a store are killed again and again. A ledger outside the store records what they did."""

import faulthandler
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Final

import pytest

from dura import DurableEngine
from simulations.soak.killer import Killer, Program
from simulations.soak.ledger import Entry, Ledger
from simulations.soak.witness import Witness, repeated, unaccounted, watch_completions
from support.processes.waiting import wait_until
from support.runner.searching import ONE_SEED, SOAK
from support.stores.counts import Count
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.server, pytest.mark.slow]

ORDERS: Final = 10_000 if SOAK else 400
SECONDS: Final = 60.0 if SOAK else 7.0
"""How long it is killed."""

LEASE: Final = 2
_LARGEST_LOG: Final = 64 * 2**20
_BYTES_AN_ORDER: Final = 6_000


@contextmanager
def killer_of(path: Address, ledger: Ledger, seed: str, orders: int) -> Iterator[Killer]:
    log = ledger.path.with_name("log")
    programs = [
        Program(log, "worker.py", path, 3, 1, LEASE),
        Program(log, "worker.py", path, 3, 1, LEASE),
        Program(log, "worker.py", path, 4, 2, LEASE),
        Program(log, "application.py", path, ledger.path, orders, SECONDS),
    ]
    killer = Killer(programs, ledger, seed, stop_seconds=LEASE + 0.5)
    try:
        yield killer
    finally:
        killer.end()


def test_killed_programs_lose_no_task_and_repeat_no_finished_step(
    path: Address, tmp_path: Path, count: Count
) -> None:
    if SOAK:
        faulthandler.cancel_dump_traceback_later()
    seed = ONE_SEED
    engine, ledger = DurableEngine(path), Ledger(tmp_path / "ledger")
    orders = ORDERS if isinstance(path, Path) else ORDERS // 2
    watch_completions(path)
    wal, largest = tmp_path / "store.db-wal", 0
    with killer_of(path, ledger, seed, orders) as programs:
        application = programs.programs[-1]
        until = time.monotonic() + SECONDS
        while time.monotonic() < until:
            time.sleep(programs.chance.uniform(0.05, 0.3))
            programs.strike()
            largest = max(largest, wal.stat().st_size if wal.exists() else 0)
        programs.go_on()
        wait_until(application.over, within=60 + SECONDS)
        wait_until(lambda: engine.task_counts_by_state() == {"completed": orders}, within=60 + 4 * SECONDS)
        assert programs.calm() == [0, 0, 0, 0], ledger.path.with_name("log").read_text()[-4000:]
        assert programs.left() == []
    assert engine.check() == ()
    engine.close()
    assert not wal.exists()
    assert largest <= _LARGEST_LOG
    size = path.stat().st_size if isinstance(path, Path) else 0
    assert size <= _BYTES_AN_ORDER * orders

    witness = Witness(path, ledger, programs.killed)
    witness.judge(orders)
    assert engine.cleanup(timedelta(0)) == orders
    assert engine.check() == ()
    engine.close()
    count("processes killed under load", len(programs.killed))
    count("processes stopped for longer than a lease", programs.stops)
    count("tasks completed, each step once", orders)
    kills = ", ".join(f"{count} of {what}" for what, count in sorted(programs.kills.items()))
    sys.stdout.write(
        f"kill loop (seed {seed}): {programs.kills.total()} kills of {len(programs.killed)} processes ({kills}) and "
        f"{programs.stops} stops of {LEASE + 0.5} s survived by {orders} orders; {witness.reclaims} leases ran out, {witness.repeats} effects were had again, "
        f"{witness.losses} steps were refused; log up to {largest:,} bytes, file {size:,} bytes\n"
    )


def about(*lines: str) -> list[Entry]:
    """The entries of a step, each as what, attempt, token, process and value."""
    entries = []
    for line in lines:
        what, attempt, token, pid, value = line.split()
        entries.append(Entry(what, "task", "step", int(attempt), int(token), int(pid), value))
    return entries


@pytest.mark.parametrize(
    ("entries", "is_repeated", "is_unaccounted"),
    [
        (["did 1 1 10 a", "kept 1 1 10 a"], False, False),
        (["did 1 1 10 a", "did 1 2 11 b", "kept 1 2 11 b"], False, True),
        (["did 1 1 66 a", "did 1 2 11 b", "kept 1 2 11 b"], False, False),
        (["did 1 1 10 a", "lost 1 1 10 LeaseLost", "kept 1 2 11 a"], False, False),
        (["did 1 2 11 b", "kept 1 2 11 b", "did 1 1 10 a", "lost 1 1 10 LeaseLost"], False, False),
        (["did 1 1 66 a", "kept 1 1 66 a", "did 1 2 11 b", "kept 1 2 11 b"], True, False),
        (["did 1 1 10 a", "kept 1 1 10 a", "did 1 1 10 b", "kept 1 1 10 b"], True, False),
        (["did 1 1 10 a", "kept 1 1 10 a", "did 2 1 10 b", "kept 2 1 10 b"], True, False),
        (["did 1 1 10 a", "did 1 1 10 b", "kept 1 1 10 b"], False, True),
    ],
)
def test_the_witness_tells_what_is_repeated_and_what_nobody_accounts_for(
    entries: list[str], is_repeated: bool, is_unaccounted: bool
) -> None:
    assert bool(repeated(about(*entries))) is is_repeated
    assert bool(unaccounted(about(*entries), {66})) is is_unaccounted
