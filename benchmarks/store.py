"""The store that a workload measures: filling it, opening it, its files, and a second process that works on it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks import bulk_rows
from benchmarks.adapters import Adapter
from benchmarks.prepared import PreparedStores
from benchmarks.watching import Watch

_WORKERS: Final = 8
_BULK: Final = 1000

_ROW_BYTES: Final = 700
"""What a task takes on the disk, about."""

_SPARE_BYTES: Final = 2 * 10**9
"""What a large store must leave free on the disk."""


class Store:
    """One system's store, in a folder of its own."""

    def __init__(self, spec: dict[str, Any], adapter: type[Adapter], watch: Watch) -> None:
        self.system: str = spec["system"]
        self.path: str = spec["path"]
        self.file = self.path
        """The SQLite file, once opened."""
        self.synchronous: str = spec["synchronous"]
        self.watch = watch
        self.at_end = ExitStack()
        """What to do after the workload."""
        self._spec = spec
        self._adapter = adapter
        self._prepared = PreparedStores(Path(spec["prepared"]))
        self._waits: bool = spec.get("wait", False)
        """Whether to wait for the runner's word before measuring begins."""
        self._fillings: list[tuple[int, Any, bool]] = []

    def address(self) -> str:
        """What the system opens."""
        return self.path

    @contextmanager
    def open(self, *, workers: int = _WORKERS) -> Iterator[Any]:
        """Open the store at the measured level of `synchronous`, and return the system's adapter."""
        self.begin()
        with self._opened(self.synchronous, workers) as adapter:
            self.file = adapter.file
            yield adapter
            self.watch.read_back(mine=False)

    @contextmanager
    def _opened(self, synchronous: str, workers: int = _WORKERS) -> Iterator[Any]:
        self.watch.synchronous = synchronous
        self.watch.forget()
        adapter = self._adapter(self.address(), synchronous, workers)
        try:
            yield adapter
        finally:
            adapter.close()

    def fill(self, count: int, *, params: Any = 0, steps: bool = False) -> None:
        """Fill the store with tasks, spawned by the system itself, before it is opened. Can be called again."""
        self._fillings.append((count, params, steps))

    def build(self, rows: dict[str, int]) -> None:
        """Insert tasks by SQL: how many in which state. A store to be upgraded is built by the old release."""
        self._need_disk(sum(rows.values()))
        title = "-".join(f"{state}-{count}" for state, count in rows.items() if count)
        self._copy_prepared(f"rows-{title}", lambda path: self._build(str(path), rows))

    def begin(self) -> None:
        """Have the store ready, and wait until it is this process's turn to measure. Opening the store calls this."""
        if self._fillings:
            fillings, self._fillings = self._fillings, []
            title = "-".join(
                f"{count}-{params}{'-steps' if steps else ''}" for count, params, steps in fillings
            )
            self._copy_prepared(f"filled-{title}", lambda path: self._fill(str(path), fillings))
        if self._waits:
            self._waits = False
            print(json.dumps({"ready": True}), flush=True)
            sys.stdin.readline()

    def _copy_prepared(self, title: str, make: Any) -> None:
        name = f"{self._spec['signature']}-{self._spec.get('without') or ''}-{title}"
        self._prepared.copy(name, Path(self.path), make)

    def _fill(self, path: str, fillings: list[tuple[int, Any, bool]]) -> None:
        """Spawn the tasks, at the system's least durable level."""
        with self._at(path), self._opened(self._adapter.fastest) as system:
            for count, params, steps in fillings:
                if hasattr(system, "spawn_many"):
                    for start in range(0, count, _BULK):
                        system.spawn_many([params] * min(_BULK, count - start), steps=steps)
                else:
                    for _ in range(count):
                        system.spawn(params, steps=steps)

    def _build(self, path: str, rows: dict[str, int]) -> None:
        release = self._spec.get("release")
        if release is None:
            with self._at(path), self._opened("FULL"):
                pass
            bulk_rows.add(path, rows)
            return
        spec = {**self._spec, **release["spec"], "path": path, "release": None, "wait": False}
        subprocess.run(
            [*release["command"], json.dumps({**spec, "workload": "builder", "options": {"rows": rows}})],
            check=True,
            env={**os.environ, **release["environment"]},
            stdout=subprocess.DEVNULL,
        )
        with self._at(path), self._opened("FULL"):
            pass  # opening it is the upgrade

    @contextmanager
    def _at(self, path: str) -> Iterator[None]:
        """Use another path meanwhile."""
        before, self.path = self.path, path
        try:
            yield
        finally:
            self.path = before

    def _need_disk(self, tasks: int) -> None:
        folder = Path(self.path).parent
        needed, free = 2 * tasks * _ROW_BYTES + _SPARE_BYTES, shutil.disk_usage(folder).free
        if free < needed:
            raise OSError(
                f"{folder}: a store of {tasks:,} tasks and its copy need {needed / 1e9:.1f} GB, and {free / 1e9:.1f} "
                "GB are free. Make room, or name another place with --cache."
            )

    def files(self) -> tuple[int, int]:
        """Bytes of the database file and of its write-ahead log."""
        self.begin()
        return _size(self.file), _size(f"{self.file}-wal")

    @contextmanager
    def second(self, workload: str, **options: Any) -> Iterator[SecondProcess]:
        """Run another workload on the same store, in a process of its own."""
        self.begin()
        spec = {**self._spec, "path": self.path, "wait": False, "workload": workload, "options": options}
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


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return 0
