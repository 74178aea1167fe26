"""The store that a workload measures: filling it, opening it, and a second process that works on it."""

import copy
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final, Self

from benchmarks import bulk_rows
from benchmarks.adapters import Adapter
from benchmarks.watching import Watch

_WORKERS: Final = 8
_BULK: Final = 1000

_ROW_BYTES: Final = 700
"""What a task takes on the disk, about."""


class Store:
    """One system's store, in a folder of its own."""

    def __init__(self, spec: dict[str, Any], adapter: type[Adapter], watch: Watch) -> None:
        self.system: str = spec["system"]
        self.ours: bool = spec["ours"]
        self.path: str = spec["path"]
        self.adapter = adapter
        self.watch = watch
        self.at_end = ExitStack()
        """What to do after the workload."""
        self._spec = spec
        self._wait_for_turn = cache(_wait_for_turn)

    def beside(self, name: str) -> Self:
        """Another store of the same system, in the same folder."""
        return self._at(str(Path(self.path).with_name(f"{name}.db")))

    def _at(self, path: str) -> Self:
        other = copy.copy(self)
        other.path = path
        return other

    def address(self) -> str:
        """What the system opens."""
        return self.path

    @contextmanager
    def open(self, *, workers: int = _WORKERS) -> Iterator[Any]:
        """Open the store with durable commits, and return the system's adapter."""
        self.begin()
        with self._opened("FULL", workers) as adapter:
            yield adapter
            self.watch.read_back(mine=False)

    @contextmanager
    def _opened(self, synchronous: str, workers: int = _WORKERS) -> Iterator[Any]:
        self.watch.synchronous = synchronous
        self.watch.forget()
        adapter = self.adapter(self.address(), synchronous, workers)
        try:
            yield adapter
        finally:
            adapter.close()

    def fill(self, count: int, *, steps: bool = False) -> None:
        """Fill the store with tasks, spawned by the system itself at its least durable level."""

        def make(store: Store) -> None:
            with store._opened(self.adapter.fastest) as system:
                if hasattr(system, "spawn_many"):
                    for start in range(0, count, _BULK):
                        system.spawn_many([0] * min(_BULK, count - start), steps=steps)
                else:
                    for _ in range(count):
                        system.spawn(0, steps=steps)

        self._copy_prepared(f"{self.system}-filled-{count}-{steps}", make)

    def build(self, rows: dict[str, int]) -> None:
        """Insert tasks into a file of dura's by SQL: how many in which state."""

        def make(store: Store) -> None:
            self.adapter(store.path, "FULL", _WORKERS).close()
            bulk_rows.add(store.path, rows)

        self._need_disk(sum(rows.values()))
        self._copy_prepared(f"{self.system}-built-{'-'.join(map(str, rows.values()))}", make)

    def begin(self) -> None:
        """Wait until it is this process's turn to measure. Opening the store calls this."""
        if not self._spec["second"]:
            self._wait_for_turn()

    def _copy_prepared(self, name: str, make: Callable[[Store], None]) -> None:
        """Copy a store that is made only once in a run, since that takes longer than most measurements."""
        prepared = Path(self._spec["prepared"], name)
        if not prepared.exists():
            unfinished = Path(self.path).with_name("unfinished")
            unfinished.mkdir()
            make(self._at(str(unfinished / "store")))
            prepared.parent.mkdir(exist_ok=True)
            unfinished.rename(prepared)
        for part in prepared.iterdir():
            target = shutil.copyfile(part, self.path + part.name.removeprefix("store"))
            # Writing the copy to the disk must not fall into a measurement.
            with open(target, "rb") as copied:
                os.fsync(copied.fileno())

    def _need_disk(self, tasks: int) -> None:
        folder = Path(self.path).parent
        needed, free = 3 * tasks * _ROW_BYTES, shutil.disk_usage(folder).free
        if free < needed:
            raise OSError(
                f"{folder}: a store of {tasks:,} tasks and its copy need {needed / 1e9:.1f} GB, and {free / 1e9:.1f} "
                "GB are free. Make room, or name another place with --cache."
            )

    @contextmanager
    def second(self, workload: str, **options: Any) -> Iterator[SecondProcess]:
        """Run another workload on the same store, in a process of its own."""
        self.begin()
        spec = {**self._spec, "path": self.path, "second": True, "workload": workload, "options": options}
        process = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.child", json.dumps(spec)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            yield SecondProcess(process)
        finally:
            if process.stdin is not None:
                process.stdin.close()
            if process.stdout is not None:
                process.stdout.close()
            try:
                process.wait(timeout=10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


class SecondProcess:
    """The other process, which reads and writes lines of JSON."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def send(self, message: Any) -> None:
        """Send a line."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(message) + "\n")
        self._process.stdin.flush()

    def receive(self) -> Any:
        """Wait for a line."""
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise RuntimeError("the second process ended without an answer")
        return json.loads(line)

    def kill(self) -> None:
        """End it with SIGKILL."""
        self._process.kill()


def _wait_for_turn() -> None:
    print(json.dumps("ready"), flush=True)
    sys.stdin.readline()
