"""With `--cpu-time`, pytest ends with a table of the CPU time that the tests of each folder took.

The time includes the programs and servers that the tests start. A program that outlives its parent is left out.
"""

import os
import sys
import time
from collections import defaultdict
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest

_KEY: Final = "cpu time"


class CpuTime:
    """A pytest plugin. Each process of xdist measures itself, and the controller adds up the results."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._seconds: defaultdict[str, float] = defaultdict(float)
        self._charged = 0.0

    def pytest_collection_finish(self) -> None:
        self._charge("start and collection")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        try:
            return (yield)
        finally:
            if nextitem is None or _folder(nextitem) != _folder(item):
                self._charge(_folder(item))

    def pytest_sessionfinish(self) -> None:
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput[_KEY] = dict(self._seconds)

    def pytest_testnodedown(self, node: Any) -> None:
        # A process that crashed has no output.
        for folder, seconds in getattr(node, "workeroutput", {}).get(_KEY, {}).items():
            self._seconds[folder] += seconds

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._config.pluginmanager.has_plugin("dsession"):
            self._seconds["controller of xdist"] = time.process_time()
        terminalreporter.section(f"CPU time of {self._config.getoption('--cpu-time')}")
        for folder, seconds in sorted(self._seconds.items(), key=lambda row: -row[1]):
            terminalreporter.line(f"{seconds:7.1f} s  {folder}")
        terminalreporter.line(f"{sum(self._seconds.values()):7.1f} s  in total")

    def _charge(self, folder: str) -> None:
        used = sum(os.times()[:4]) + _used_by_living_descendants()
        self._seconds[folder] += used - self._charged
        self._charged = used


def _folder(item: pytest.Item) -> str:
    return "/".join(Path(item.nodeid.partition("::")[0]).parent.parts[:2])


def _used_by_living_descendants() -> float:
    """`os.times` knows only children that have ended, but a server lives through many folders. Zero without /proc."""
    children: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
    for process in Path("/proc").glob("[0-9]*") if sys.platform == "linux" else ():
        with suppress(OSError):
            fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
            parent, own_and_ended_children = int(fields[1]), sum(map(int, fields[11:15]))
            children[parent].append((int(process.name), own_and_ended_children))

    def ticks_below(parent: int) -> int:
        return sum(ticks + ticks_below(child) for child, ticks in children[parent])

    return ticks_below(os.getpid()) / os.sysconf("SC_CLK_TCK")
