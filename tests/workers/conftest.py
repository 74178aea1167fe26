"""Fixtures: a store on the machine's clock, programs that use it, and the ledger of their handlers."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine
from workers.handlers.program import POOL_PROGRAM, Ledger, Program


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Program]]:
    """Starts Python programs, which are killed at the end of the test."""
    programs: list[Program] = []

    def start_one(*command: str, folder: Path = tmp_path, **options: Any) -> Program:
        programs.append(Program(folder, *command, **options))
        return programs[-1]

    yield start_one
    for program in programs:
        program.kill()


@pytest.fixture
def start_pool(store: DurableEngine, tmp_path: Path, start: Callable[..., Program]) -> Callable[..., Program]:
    """Starts `pool_program` on the store; each has a log of its own if there are several."""
    folders = iter([tmp_path, *(tmp_path / f"program {number}" for number in range(2, 10))])

    def start_one(
        *,
        lease: float = 3600,
        grace: float = 30,
        processes: int = 1,
        workers: int | None = None,
        terminal: str | None = None,
        within: tuple[str, ...] = (),
    ) -> Program:
        folder = next(folders)
        folder.mkdir(exist_ok=True)
        options = (lease, grace, processes, workers or processes)
        command = (str(POOL_PROGRAM), store.db_path, *map(str, options))
        return start(*command, terminal=terminal, within=within, folder=folder)

    return start_one
