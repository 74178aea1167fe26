"""Runs rows: each system's workload in a process of its own, in rounds, with another system first in each."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks import machine
from benchmarks.environments import ROOT, Environments, Unavailable
from benchmarks.prepared import PreparedStores
from benchmarks.results import Cell, Results, load_results
from benchmarks.row import SECONDS, Row
from benchmarks.systems import BARE, BY_ID, System

_TIMEOUTS: Final = {"tiny": 60, "quick": 120, "full": 3_600, "large": 14_400}
"""Seconds after which a cell is given up."""


class NoAnswer(Exception):  # noqa: N818 - the table prints it
    """A measured process ended without an answer; the message says why."""


def measure(
    rows: Sequence[Row],
    *,
    name: str,
    scale: str,
    rounds: int | None,
    systems: Sequence[str] | None,
    python: str | None,
    cache: Path,
    into: Path | None,
    facts: dict[str, str] | None = None,
) -> Results:
    """Measure rows, and save the results after each, so that a long run can be interrupted.

    Args:
        rows: The rows.
        name: How the file of results is called, with the date, if `into` is not given.
        scale: How large the stores are and how long the workloads run.
        rounds: How often each system is measured; by default what the row says.
        systems: The ids of the systems; by default those of the row.
        python: The interpreter for all systems.
        cache: The folder for environments, stores and results.
        into: A file of results to add to; it keeps its other rows.
        facts: What to say about the machine besides the usual.
    """
    results = load_results(into) if into is not None and into.exists() else Results({})
    path = into or cache / "results" / f"{name}-{results.started.replace(' ', '-').replace(':', '')}.json"
    with _alone_in(cache):
        runner = Runner(cache, Environments(cache, python), scale)
        results.machine = machine.facts(runner.folder) | (facts or {})
        results.load[:] = results.load[:1] or [machine.load()]
        for number, row in enumerate(rows, start=1):
            print(f"{number}/{len(rows)}  {row.title}", file=sys.stderr, flush=True)
            results.replace(row.id, runner.run(row, systems, rounds))
            results.load[1:] = [machine.load()]
            results.save(path)
    print(f"saved in {path}", file=sys.stderr)
    return results


@contextmanager
def _alone_in(cache: Path) -> Iterator[None]:
    """Refuse to run beside another benchmark, which would distort both."""
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SystemExit(f"another benchmark is running with the cache {cache}") from None
        yield


class Runner:
    """Runs cells on a real disk, below the cache."""

    def __init__(self, cache: Path, environments: Environments, scale: str) -> None:
        self.folder = cache / "stores"
        self.folder.mkdir(parents=True, exist_ok=True)
        if machine.in_memory(self.folder):
            print(
                f"{self.folder} is in memory, where commits cost nothing: figures will mislead",
                file=sys.stderr,
            )
        self._prepared = PreparedStores(cache / "prepared")
        self._prepared.remove_unused()
        self._environments = environments
        self._scale = scale

    def run(self, row: Row, systems: Sequence[str] | None, rounds: int | None) -> list[Cell]:
        """Measure a row in all its rounds."""
        wanted = [system for system in row.systems if systems is None or system.id in systems]
        usual = {system.id: rounds or row.rounds_for(system, self._scale) for system in wanted}
        cells: list[Cell] = []
        for number in range(max(usual.values(), default=0)):
            taking = [system for system in wanted if number < usual[system.id]]
            first = number % len(taking)
            taking = taking[first:] + taking[:first]
            # Systems prepare their stores at the same time, unless only one store fits into memory.
            alone = row.large and self._scale in ("full", "large")
            for group in [[system] for system in taking] if alone else [taking]:
                cells += self._run_together(row, number, group)
        self._prepared.remove_large()
        return cells

    def _run_together(self, row: Row, number: int, systems: list[System]) -> list[Cell]:
        """Let systems prepare at the same time, and measure one after the other (or together, if the row says so)."""
        cells: list[Cell] = []
        with ExitStack() as stack:
            processes: list[MeasuredProcess | str] = []
            for system in systems:
                folder = stack.enter_context(
                    tempfile.TemporaryDirectory(dir=self.folder, ignore_cleanup_errors=True)
                )
                try:
                    command, variables = self._command(row, system, f"{folder}/store.db")
                except Unavailable as reason:
                    processes.append(str(reason))
                    continue
                started = MeasuredProcess(command, variables, _TIMEOUTS[self._scale])
                stack.callback(started.close)
                processes.append(started)
            measured = [process for process in processes if isinstance(process, MeasuredProcess)]
            for each in measured:
                each.wait_until_ready()
            for each in measured if row.together else ():
                each.begin()
            for system, process in zip(systems, processes, strict=True):
                cell = Cell(row.id, system.id, number, self._scale)
                if isinstance(process, str):
                    cell.skipped = process
                else:
                    _measure_one(process, cell, begin=not row.together)
                if cell.failed:
                    print(f"     {system.title} failed: {cell.failed}", file=sys.stderr, flush=True)
                cells.append(cell)
        return cells

    def _command(self, row: Row, system: System, path: str) -> tuple[list[str], dict[str, str]]:
        """The command of a measured process, and its environment variables."""
        environments = self._environments
        spec: dict[str, Any] = {
            "system": system.id,
            "adapter": system.adapter,
            "on_server": system.on_server,
            "without": system.without,
            "workload": "commits" if system is BARE else row.workload,
            "path": path,
            "prepared": str(self._prepared.folder),
            "signature": environments.signature(system),
            "wait": True,
            "synchronous": row.synchronous,
            "options": {"seconds": SECONDS["quick"] / 2}
            if system is BARE
            else row.options_for(system, self._scale),
        }
        if system.release is not None:
            release = BY_ID[system.release]
            spec["release"] = {
                "command": [environments.interpreter(release), "-m", "benchmarks.child"],
                "spec": {
                    "system": release.id,
                    "adapter": release.adapter,
                    "signature": environments.signature(release),
                },
                "environment": environments.variables(release),
            }
        command = [environments.interpreter(system), "-m", "benchmarks.child", json.dumps(spec)]
        return command, environments.variables(system)


def _measure_one(process: MeasuredProcess, cell: Cell, *, begin: bool) -> None:
    began = time.monotonic()
    if begin:
        process.begin()
    try:
        answer = process.answer()
    except NoAnswer as reason:
        cell.failed = str(reason)
        return
    cell.metrics, cell.durability = answer["metrics"], answer["durability"]
    cell.python, cell.sqlite = answer["python"], answer["sqlite"]
    cell.seconds = round(time.monotonic() - began, 3)


class MeasuredProcess:
    """A process that prepares its store, waits for the word to begin, measures, and answers with a line of JSON.

    Args:
        command: Runs `benchmarks.child`.
        variables: Environment variables to add to ours.
        timeout: Seconds that it may take to prepare, and again to measure.
    """

    def __init__(self, command: list[str], variables: dict[str, str], timeout: float) -> None:
        self._timeout = timeout
        self._errors = tempfile.TemporaryFile("w+")  # noqa: SIM115 - `close` closes it
        self._process = subprocess.Popen(
            command,
            cwd=ROOT,
            env={**os.environ, **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            start_new_session=True,
        )

    def close(self) -> None:
        """End it, with every process that it started."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()
        self._errors.close()

    def wait_until_ready(self) -> None:
        """Wait until it has prepared its store, or has ended."""
        self._line()

    def begin(self) -> None:
        """Let it measure."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write("begin\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            return  # it has ended, and `answer` says why

    def answer(self) -> dict[str, Any]:
        """Wait for what it measured.

        Raises:
            NoAnswer: It failed, or took too long.
        """
        line = self._line()
        if line:
            return dict(json.loads(line))
        code = self._process.wait()
        if code == -signal.SIGKILL:
            raise NoAnswer(f"no answer within {self._timeout:.0f} s")
        self._errors.seek(0)
        raise NoAnswer((self._errors.read().strip().splitlines() or [f"exit code {code}"])[-1])

    def _line(self) -> str:
        """Its next line; empty if it has ended or had to be killed."""
        assert self._process.stdout is not None
        timer = threading.Timer(self._timeout, os.killpg, (self._process.pid, signal.SIGKILL))
        timer.start()
        try:
            return self._process.stdout.readline()
        finally:
            timer.cancel()
