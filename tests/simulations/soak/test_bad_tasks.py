"""Healthy tasks run among tasks that leak, hang, start programs and kill their process, under deploys and cleanup.

One pool serves all these tasks, and is deployed again and again. The other is never stopped and gets no task that hangs or kills, so that only
its limit of memory can end its processes. A third has healthy tasks that one crash would fail, and is killed during its drains.
In all of them, the `serving` hook fails for stretches, and the periodic jobs raise exceptions.
"""

import faulthandler
import itertools
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import pytest

from dura import Handle, TaskNotFound
from dura.store.claims.crash_blame import SUSPICIOUS
from dura.workers.background.job_runner import JOBS
from simulations.soak.killer import Program, processes
from simulations.soak.ledger import Ledger
from simulations.soak.mixed import CRASHES, HOOK_FAILS, KILLS_ARE_OVER, LEAK, MAX_MEMORY, make_app
from support.processes.waiting import can_be_told_to_end, wait_until
from support.runner.searching import ONE_SEED, SOAK
from support.stores.stores import Address, rows

pytestmark = [
    pytest.mark.search,
    pytest.mark.crash,
    pytest.mark.server,
    pytest.mark.skipif(not SOAK, reason="takes two minutes: make soak"),
]

SECONDS: Final = 100.0
"""How long tasks are spawned."""

_COMPLETING: Final = {"ordinary": 8, "awaiting": 8, "leaking": 3, "converting": 2}
"""The tasks that have to complete, with their shares."""

_IMPORTS: Final = ("importing", "importing_async")
"""They have to complete too."""

_HANGS: Final = tuple(
    itertools.product(("hanging", "hanging_async"), ("for good", "for a while", "in a program"))
)
_DEPLOYS: Final = tuple(itertools.product((signal.SIGTERM, signal.SIGINT), (os.killpg, os.kill)))

_DEPLOY_SECONDS: Final = 10.0
"""The shortest time between two deploys."""

_HOOK_FAILS_SECONDS: Final = 3.0
_HOOK_WORKS_SECONDS: Final = 12.0

_BACKLOG: Final = 40
"""With so many tasks waiting for a worker, no more are spawned. Otherwise a slow machine would make the store grow."""

_MOST_TASKS: Final = 400
_LARGEST_FILE: Final = 4 * 2**20
"""The backlog and the tasks of a few retentions stay below these, however long the run is."""

_LARGEST_RESIDUE: Final = 256 * 2**10
"""Bytes that the file may use without any task, beyond those of a new one. Pools and statistics are recorded there."""

_LINGER_SECONDS: Final = 5.0
"""How long a program may be seen after its process."""


class Pool(Program):
    """It is not forked, since `descendants` reads the environment with which an interpreter was started."""

    _popen = staticmethod(subprocess.Popen)


class Sample(NamedTuple):
    """Sizes at one moment, in bytes but for `tasks`."""

    largest_process: int
    supervisor: int
    """Of the pool that is never stopped."""
    file: int
    tasks: int


class Platform:
    """Stops the pool of the imports with SIGTERM while a step executes, and kills it long before its grace is over."""

    def __init__(self, log: Path, path: Address, ledger: Ledger) -> None:
        self.killed: list[int] = []
        """For each kill, the number of the task that it has interrupted."""
        self._log, self._path, self._ledger = log, path, ledger
        self._processes = itertools.cycle((0, 1, 1))
        self._start()

    def turn(self) -> None:
        """Send the next signal, if its time has come."""
        if not (holds := self._ledger.lines("holds")[len(self.killed) :]):
            return
        number, _, pid = holds[0]
        if not self._is_stopping:
            self._is_stopping = True
            self.pool.process.terminate()
            return
        # A kill that comes before the pool could note its drain looks like any other.
        latest = "SELECT stop_asked_at FROM dura_pools WHERE pid = ? ORDER BY started_at DESC LIMIT 1"
        if any(at for (at,) in rows(self._path, latest, int(pid))) and int(pid) in self.pool.everyone():
            for each in self.pool.everyone():
                with suppress(ProcessLookupError):
                    os.kill(each, signal.SIGKILL)
            self.pool.process.wait(60)
            self.killed.append(int(number))
            self._start()

    def end(self) -> None:
        """Let the imports finish, on a pool that has not been told to stop."""
        self._ledger.path.with_name(KILLS_ARE_OVER).touch()
        if self._is_stopping:
            self.pool.process.wait(60)
            self._start()

    def _start(self) -> None:
        self._is_stopping = False
        self.pool = Pool(
            self._log, "mixed.py", self._path, self._ledger.path, next(self._processes), "imports"
        )


class Site:
    """The pools, and what was seen of them from outside."""

    def __init__(self, path: Address, ledger: Ledger, chance: Random) -> None:
        self.app = make_app(path, ledger)
        self.log = ledger.path.with_name("log")
        self.spawned: list[str] = []
        """The name of each task, by its number."""
        self.samples: list[Sample] = []
        self.left_behind: set[int] = set()
        self.exit_codes: list[int] = []
        self.stopped: set[int] = set()
        """The processes that a deploy has asked to stop."""
        self._path, self._ledger, self._chance = path, ledger, chance
        self._handles: list[Handle[object]] = []
        self._deploy_at = time.monotonic() + _DEPLOY_SECONDS
        self._orphans: dict[int, float] = {}
        self._hangs = itertools.cycle(chance.sample(_HANGS, len(_HANGS)))
        self._deploys = itertools.cycle(_DEPLOYS)
        self._imports = itertools.cycle(_IMPORTS)
        self._hook_fails = ledger.path.with_name(HOOK_FAILS)
        self._hook_fails.touch()
        self._hook_changes_at, self._refusals = 0.0, 0
        self.stretches = 0
        """How often the hook has failed for a while, and then worked again."""
        self.app.engine.task_counts_by_state()
        self.platform = Platform(self.log, path, ledger)
        self._steady = Pool(self.log, "mixed.py", path, ledger.path, 1, "default")
        self._deployed = self._start()
        self.pools = [self._steady, self._deployed]

    def work(self) -> None:
        """Spawn tasks, deploy and measure, each at its own pace."""
        paces = {
            self._spawn_healthy: 0.05,
            self._spawn_hang: 4,
            self.give_up_hangs: 0.5,
            self._spawn_kill: 20,
            self._spawn_import: 10,
            self.platform.turn: 0.5,
            self._switch_hook: 1,
            self._deploy: 0.1,
            self._measure: 0.5,
        }
        began = time.monotonic()
        due = {action: began + pace / 2 for action, pace in paces.items()}
        # Each has a generator of its own, so that the seed decides its times however the others interleave.
        chances = {action: Random(self._chance.random()) for action in paces}
        # A slow machine goes on until enough has leaked.
        while due[action := min(due, key=due.__getitem__)] < began + SECONDS * (
            1 if self.has_leaked() else 3
        ):
            time.sleep(max(0, due[action] - time.monotonic()))
            action()
            # A busy machine leaves out turns, so that the run keeps its length.
            pace = paces[action] * chances[action].uniform(0.5, 1.5)
            due[action] = max(due[action] + pace, time.monotonic())
        self._hook_fails.unlink(missing_ok=True)
        self.platform.end()

    def give_up_hangs(self) -> None:
        """Let the tasks that have hung run their undo steps. Any other task that asks stays, and counts as a fault."""
        for asked in self.app.engine.open_questions():
            if asked.task_name in ("hanging", "hanging_async"):
                self.app.answer(asked.task_id, "fail", question=asked)

    def has_leaked(self) -> bool:
        return self.spawned.count("leaking") * LEAK > 2 * MAX_MEMORY

    def stop(self) -> None:
        """Stop the pools with a signal to their parents alone, which leaves the programs to dura."""
        for pool in (self._steady, self._deployed, self.platform.pool):
            wait_until(lambda pool=pool: pool.over() or can_be_told_to_end(pool.process.pid))  # type: ignore[misc]
            pool.process.terminate()
        self.exit_codes = [pool.process.wait(60) for pool in (*self.pools, self.platform.pool)]

    def failed(self) -> dict[int, str]:
        """Why tasks have failed that had to complete, by their numbers."""
        query = "SELECT task_id FROM tasks WHERE state = 'failed'"
        failed = {str(task_id) for (task_id,) in rows(self._path, query)}
        return {
            number: f"{self.spawned[number]}: {self._handles[number].info().failure_reason}"[:200]
            for number in numbers(self.spawned, *_COMPLETING, *_IMPORTS)
            if self._handles[number].task_id in failed
        }

    def _start(self) -> Program:
        return Pool(self.log, "mixed.py", self._path, self._ledger.path, 2, "default", "bad")

    def _spawn(self, name: str, *arguments: object) -> None:
        self._handles.append(self.app.tasks[name].spawn(len(self.spawned), *arguments))
        self.spawned.append(name)

    def _spawn_healthy(self) -> None:
        (name,) = self._chance.choices(list(_COMPLETING), list(_COMPLETING.values()))
        if self.app.engine.task_counts_by_state().get("pending", 0) < _BACKLOG:
            self._spawn(name)

    def _spawn_hang(self) -> None:
        if self._unfinished("hanging", "hanging_async") < 3:
            self._spawn(*next(self._hangs))

    def _spawn_kill(self) -> None:
        if not self._unfinished("killing"):
            self._spawn("killing")

    def _spawn_import(self) -> None:
        if not self._unfinished(*_IMPORTS):
            self._spawn(next(self._imports))

    def _switch_hook(self) -> None:
        """Only a new process opens the hook, so the seconds of a stretch count from the first refusal."""
        if (now := time.monotonic()) < self._hook_changes_at:
            return
        refusals = len(self._ledger.lines("refused"))
        if not self._hook_fails.exists():
            self._hook_fails.touch()
            self._hook_changes_at, self._refusals = 0.0, refusals
        elif self._hook_changes_at:
            self._hook_fails.unlink()
            self._hook_changes_at = now + _HOOK_WORKS_SECONDS
            self.stretches += 1
        elif refusals > self._refusals:
            self._hook_changes_at = now + _HOOK_FAILS_SECONDS

    def _unfinished(self, *names: str) -> int:
        """How many such tasks are live. Each costs several starts of a process, so they would pile up on a slow machine."""
        count = 0
        for number in numbers(self.spawned, *names):
            with suppress(TaskNotFound):
                count += self._handles[number].status() not in ("failed", "completed")
        return count

    def _deploy(self) -> None:
        """If a deploy is due and a step of the pool has just started a program, stop that pool and start the next one."""
        if time.monotonic() < self._deploy_at:
            return
        owners = {int(words[-1]) for words in self._ledger.latest(8) if words[:1] == ["program"]}
        if not owners or owners.isdisjoint(self._deployed.everyone()):
            return
        self._deploy_at = time.monotonic() + _DEPLOY_SECONDS
        number, send = next(self._deploys)
        self.stopped.update(self._deployed.everyone())
        send(self._deployed.process.pid, number)
        self._deployed = self._start()
        self.pools.append(self._deployed)

    def _measure(self) -> None:
        programs = self._ledger.lines("program")
        running = {pid for pid, _, _ in processes()}
        ours, now = descendants(self._ledger), time.monotonic()
        for program, owner in (map(int, words) for words in programs):
            is_orphan = program in ours and owner not in running
            if is_orphan and now > self._orphans.setdefault(program, now) + _LINGER_SECONDS:
                self.left_behind.add(program)
        self.samples.append(
            Sample(
                largest_process=max(map(resident_bytes, ours)),
                supervisor=resident_bytes(self._steady.process.pid),
                file=self._path.stat().st_size if isinstance(self._path, Path) else 0,
                tasks=sum(self.app.engine.task_counts_by_state().values()),
            )
        )


def descendants(ledger: Ledger) -> set[int]:
    """The processes that the test has started, and theirs. They inherit a variable, also in another session or as orphans."""
    found, mark = set(), f"LEDGER_OF_THIS_TEST={ledger.path}".encode()
    for pid, _, _ in processes():
        with suppress(OSError):
            if mark in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.add(pid)
    return found


def resident_bytes(pid: int) -> int:
    with suppress(OSError):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


def used_bytes(path: Address) -> int:
    """The size of a file without its free pages; 0 on a server, which frees space in its own time."""
    if not isinstance(path, Path):
        return 0
    with closing(sqlite3.connect(path)) as connection:
        query = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
        return int(connection.execute(query).fetchone()[0])


def kill_all(ledger: Ledger) -> set[int]:
    """Kill the descendants. Returns those that were found."""
    for pid in (found := descendants(ledger)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return found


@pytest.fixture
def seed() -> str:
    return ONE_SEED


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path / "ledger")


@pytest.fixture
def site(path: Address, ledger: Ledger, seed: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("LEDGER_OF_THIS_TEST", str(ledger.path))
    site = Site(path, ledger, Random(seed))
    yield site
    for pool in (*site.pools, site.platform.pool):
        pool.process.kill()
        pool.process.wait(60)
    wait_until(lambda: not kill_all(ledger))
    site.app.engine.close()


def test_bad_tasks_harm_no_others_and_leave_nothing_behind(
    path: Address, site: Site, ledger: Ledger, seed: str
) -> None:
    faulthandler.cancel_dump_traceback_later()
    sys.stdout.write(f"bad tasks (seed {seed}), logged in {site.log}\n")
    empty = used_bytes(path)
    site.work()
    # What does not come true in time is among the faults below, beside those that may explain it.
    with suppress(AssertionError):
        wait_until(lambda: site.give_up_hangs() or not site.app.engine.task_counts_by_state(), within=180)
    site.stop()
    with suppress(AssertionError):
        wait_until(lambda: not descendants(ledger), within=_LINGER_SECONDS)

    early, whole = peaks(site.samples[: len(site.samples) // 2]), peaks(site.samples)
    residue = used_bytes(path) - empty
    deaths = Counter(int(number) for number, _ in ledger.lines("killed"))
    excused = Counter(int(number) for number, pid in ledger.lines("killed") if int(pid) in site.stopped)
    report(site, ledger, early, whole, residue)
    faults = {
        "tasks that did not end as they should, or were not removed": site.app.engine.task_counts_by_state(),
        "healthy tasks that failed": site.failed(),
        "healthy tasks with missing or undone steps": incomplete(site.spawned, ledger),
        "tasks whose calls overlapped after a timeout": overlapping(ledger),
        "hanging tasks that were not undone": numbers(site.spawned, "hanging", "hanging_async")
        - undone(ledger),
        "tasks that killed too seldom or too often": {
            number: deaths[number]
            for number in numbers(site.spawned, "killing")
            if not CRASHES <= deaths[number] <= CRASHES + SUSPICIOUS + excused[number]
        },
        "programs left behind": site.left_behind | descendants(ledger),
        "exit codes of pools": [code for code in site.exit_codes if code],
        # A process goes on leaking until it is measured, and for the steps that it has begun.
        "a process outgrew its limit": whole.largest_process > MAX_MEMORY + 16 * LEAK,
        "the supervisor grew": whole.supervisor > early.supervisor + 4 * 2**20,
        "the file grew": whole.file > _LARGEST_FILE,
        "the number of tasks grew": whole.tasks > _MOST_TASKS,
        "removed tasks left something in the file": residue > _LARGEST_RESIDUE,
        "broken invariants": site.app.engine.check(),
        "the hook has not failed for several stretches": site.stretches < 2,
        "imports that met no kill during a drain": set(_IMPORTS)
        - {site.spawned[number] for number in site.platform.killed},
        "jobs that never raised": {job.name for job in JOBS}
        - {" ".join(name) for _, *name in ledger.lines("raised")},
    }
    found = {what: fault for what, fault in faults.items() if fault}
    assert not found, "\n".join(f"{what}: {fault}" for what, fault in found.items())
    assert ledger.lines("overran")
    assert len(site.pools) > 2
    assert site.has_leaked()


def peaks(samples: list[Sample]) -> Sample:
    return Sample(*map(max, zip(*samples, strict=True)))


def numbers(spawned: list[str], *names: str) -> set[int]:
    return {number for number, name in enumerate(spawned) if name in names}


def incomplete(spawned: list[str], ledger: Ledger) -> dict[int, str]:
    """The names of the tasks that had to complete and whose effects say otherwise, by their numbers."""
    steps = defaultdict(set)
    for number, step, _ in ledger.lines("effect"):
        steps[int(number)].add(step)
    return {
        number: spawned[number]
        for number in numbers(spawned, *_COMPLETING, *_IMPORTS)
        if steps[number] != {"first", "last"}
    }


def overlapping(ledger: Ledger) -> set[int]:
    """The tasks of which a call that had timed out still executed after the next call or the undo step had begun."""
    latest, found = {}, set()
    for what, number, call, *_ in map(str.split, ledger.path.read_text().splitlines()):
        if what == "began":
            latest[number] = call
        elif what == "overran" and latest[number] != call:
            found.add(int(number))
    return found


def undone(ledger: Ledger) -> set[int]:
    return {int(number) for number, call, _ in ledger.lines("began") if call == "undo"}


def report(site: Site, ledger: Ledger, early: Sample, whole: Sample, residue: int) -> None:
    """Say what has happened."""
    log, effects = site.log.read_text(), ledger.lines("effect")
    tasks = ", ".join(f"{count} {name}" for name, count in Counter(site.spawned).most_common())
    sys.stdout.write(
        f"{tasks}; {len(site.pools) - 2} deploys, {len(ledger.lines('killed'))} kills, "
        f"{len({call for _, call, _ in ledger.lines('overran')})} calls overran, {len(ledger.lines('program'))} programs; "
        f"{log.count('is being replaced: it uses')} processes replaced for memory and "
        f"{log.count('timeout, and is still running after the')} for hangs; "
        f"{len(effects) - len({(number, step) for number, step, _ in effects})} effects were had again\n"
        f"{len(site.platform.killed)} kills during drains, {len(ledger.lines('refused'))} failures of the hook in "
        f"{site.stretches} stretches, {len(ledger.lines('raised'))} exceptions in jobs\n"
        f"peaks in the first half: {early}\npeaks in the whole run: {whole}\n{residue:,} more bytes in use than at the start\n"
    )
