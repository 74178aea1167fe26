"""Sixteen worker processes share a server, all with their defaults. Processes are killed, and the server crashes."""

import itertools
import os
import signal
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Final

import pytest

from dura import CommitUnknown, Dura, StoreBusy
from simulations.soak.fleet import STEPS_BY_KIND, make_app
from simulations.soak.killer import Killer, Program, processes
from simulations.soak.ledger import Entry, Ledger
from simulations.soak.witness import repeated
from support.processes.waiting import wait_until
from support.runner.searching import ONE_SEED
from support.stores.counts import Count
lazy from support.postgres.server import LocalServer

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.slow, pytest.mark.release]

PROCESSES: Final = 16
SECONDS_BETWEEN_CRASHES: Final = 6

_BURST_TASKS: Final = 40
_BURST_CHANCE: Final = 0.04
_DELAY_SECONDS: Final = (0, 0, 0.1, 2)

type Spawned = dict[str, tuple[str, str]]
"""The kind and the id of each task whose spawn has returned, by its label."""


def test_sixteen_processes_lose_no_task_and_repeat_no_finished_step(
    server: object, tmp_path: Path, count: Count
) -> None:
    if server is None:
        pytest.skip("the fleet needs PostgreSQL")
    ledger, crashes = Ledger(tmp_path / "ledger"), (kill_server_process, restart_server, kill_server_process)
    with LocalServer() as own:
        address = own.new_address()
        app = make_app(address, ledger)
        app.engine.task_counts_by_state()  # Creates the store.
        fleet = Fleet(address, ledger)
        try:
            with spawning(app) as spawned:
                fleet.wait_until_all_have_worked()
                for crash in crashes:
                    fleet.strike_for(SECONDS_BETWEEN_CRASHES)
                    fleet.expect_outage()
                    crash(own)
                fleet.strike_for(SECONDS_BETWEEN_CRASHES)
            # The tasks of a process that died just before a crash wait until all pools have had time to reconnect.
            wait_until(
                lambda: app.engine.task_counts_by_state().keys() <= {"completed", "failed"}, within=180
            )
            fleet.stop()
            repeats = judge(app, ledger, spawned, fleet.killer.killed)
            assert app.engine.check() == ()
        finally:
            fleet.killer.end()
            app.engine.close()
        refusals = (own.folder / "log").read_text().count("too many clients")

    kills = len(fleet.killer.killed)
    assert kills
    count("processes killed under load", kills)
    count("tasks completed, each step once", len(spawned))
    sys.stdout.write(
        f"fleet (seed {ONE_SEED}): {len(spawned)} tasks survived {kills} kills, {fleet.killer.stops} stops and "
        f"{len(crashes)} crashes of the server; {repeats} effects of killed processes were repeated, and the "
        f"server was full for {refusals} connections\n"
    )


class Fleet:
    """The worker processes. A killed one is replaced at once."""

    def __init__(self, address: str, ledger: Ledger) -> None:
        self._address, self._ledger, self._log = address, ledger, ledger.path.with_name("log")
        self._has_had_outage = False
        self.killer = Killer([self._start() for _ in range(PROCESSES)], ledger, ONE_SEED, stop_seconds=0.5)

    def wait_until_all_have_worked(self) -> None:
        def have_all_worked() -> bool:
            self._replace_ended()
            return len(self._have_worked()) == PROCESSES

        wait_until(have_all_worked, within=120)

    def strike_for(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(self.killer.chance.uniform(0.1, 0.5))
            self._replace_ended()
            self.killer.strike()
        self.killer.go_on()

    def expect_outage(self) -> None:
        """From now on, allow a process to exit before its first task, as a worker does that cannot connect then.

        On a busy machine, the server may take long to accept connections after its recovery.
        """
        self._has_had_outage = True

    def stop(self) -> None:
        self._replace_ended()
        assert self.killer.calm() == [0] * PROCESSES, self._log.read_text()[-4000:]

    def _start(self) -> Program:
        return Program(self._log, "fleet.py", self._address, self._ledger.path)

    def _have_worked(self) -> set[int]:
        return {int(pid) for *_, pid, _ in self._ledger.lines("did")}

    def _replace_ended(self) -> None:
        for program in [each for each in self.killer.programs if each.over()]:
            may_exit = self._has_had_outage and program.process.pid not in self._have_worked()
            assert may_exit, self._log.read_text()[-4000:]
            self.killer.programs.remove(program)
            self.killer.add(self._start())


def restart_server(server: LocalServer) -> None:
    """End the whole server without a checkpoint, and start it again."""
    server.stop()
    server.start()


def kill_server_process(server: LocalServer) -> None:
    """Kill one process of the server, as Linux does when memory runs out. The server ends the others, and recovers."""
    log = server.folder / "log"
    starts = log.read_text().count("ready to accept connections")
    postmaster = int((server.folder / "data" / "postmaster.pid").read_text().split()[0])
    for pid, parent, _ in processes():
        with suppress(OSError):  # A session has just ended.
            if parent == postmaster and b"checkpointer" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)
    wait_until(lambda: log.read_text().count("ready to accept connections") > starts)


@contextmanager
def spawning(app: Dura) -> Iterator[Spawned]:
    """Spawn tasks on another thread while the block runs: lone ones, of which some are delayed, and bursts by name."""
    spawned: Spawned = {}
    chance, labels, is_over = Random(ONE_SEED), map(str, itertools.count()), threading.Event()

    def spawn(kinds: dict[str, str], delay: float) -> list[str]:
        if len(kinds) == 1:
            [(label, kind)] = kinds.items()
            return [app.tasks[kind].options(key=label, delay=delay or None).spawn(label).task_id]
        tasks = [
            {"name": kind, "params": {"label": label}, "idempotency_key": label}
            for label, kind in kinds.items()
        ]
        return [task.task_id for task in app.engine.spawn_many(tasks)]

    def keep_spawning() -> None:
        while not is_over.wait(chance.uniform(0.02, 0.2)):
            size = _BURST_TASKS if chance.random() < _BURST_CHANCE else 1
            kinds = {next(labels): chance.choice(list(STEPS_BY_KIND)) for _ in range(size)}
            delay, ids, deadline = chance.choice(_DELAY_SECONDS), [], time.monotonic() + 120
            while not ids:
                assert time.monotonic() < deadline, "the store has refused a spawn for two minutes"
                with suppress(CommitUnknown, StoreBusy):  # The keys make it safe to repeat the spawn.
                    ids = spawn(kinds, delay)
            spawned.update(zip(kinds, zip(kinds.values(), ids, strict=True), strict=True))

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(keep_spawning)
        try:
            yield spawned
        finally:
            is_over.set()
        running.result()


def judge(app: Dura, ledger: Ledger, spawned: Spawned, killed: set[int]) -> int:
    """Check the results against the ledger, and return how many effects were repeated."""
    steps: defaultdict[tuple[str, str], list[Entry]] = defaultdict(list)
    for entry in ledger.entries():
        steps[entry.task_id, entry.step].append(entry)
    repeats, labels = 0, set()
    for label, (kind, task_id) in spawned.items():
        values = app.tasks[kind].handle(task_id).result(0)
        for (suffix, name), value in zip(STEPS_BY_KIND[kind], values, strict=True):
            labels.add(label + suffix)
            entries = steps.pop((label + suffix, name))
            *earlier, last = (entry for entry in entries if entry.what == "did")
            assert not repeated(entries), entries
            assert {entry.value for entry in entries if entry.what == "kept"} <= {value}, entries
            # An effect happens again only if its process was killed before the result was stored.
            assert last.value == value, entries
            assert killed.issuperset(entry.pid for entry in earlier), entries
            repeats += len(earlier)
    assert not steps
    assert app.engine.task_counts_by_state() == {"completed": len(labels)}
    return repeats
