"""Generated programs run while their workers are killed and stopped. Their ledgers must satisfy the judge.

    DURA_TEST_SEEDS=17 pytest tests/simulations/workflows/test_search.py        one seed, in many copies
    DURA_TEST_SEEDS=0-999 pytest tests/simulations/workflows/test_search.py     a range

A seed fixes the program, but not the timing of the processes. `DURA_TEST_WITHOUT=races,spawns` leaves out some of
`generator.FEATURES`.
"""

import os
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from simulations.workflows.driver import Batch
from simulations.workflows.generator import generate
from simulations.workflows.interpreter import Interpreter
from simulations.workflows.oracle import judge
from support.runner.searching import CHOSEN_SEEDS, usual_or_new
from support.stores.counts import Count
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.slow]

BATCH: Final = 50
"""How many programs run at the same time."""

WITHOUT: Final = os.environ.get("DURA_TEST_WITHOUT", "").replace(",", " ").split()


def seeds_for(path: Address) -> Sequence[int]:
    return CHOSEN_SEEDS or usual_or_new(
        range(BATCH) if isinstance(path, Path) else range(2 * BATCH, 2 * BATCH + 26)
    )


def test_generated_programs_end_as_if_they_had_not_been_interrupted(
    path: Address, tmp_path: Path, count: Count
) -> None:
    seeds, tried, reports = seeds_for(path), Counter[str](), []
    copies = [(seed, copy) for seed in seeds for copy in range(max(BATCH // len(seeds), 1))]
    broken: dict[str, set[int]] = defaultdict(set)
    with closing(Interpreter(str(path), tmp_path, time.monotonic())) as interpreter:
        for start in range(0, len(copies), BATCH):
            names = {f"{seed}.{copy}": seed for seed, copy in copies[start : start + BATCH]}
            programs = {name: generate(seed, WITHOUT) for name, seed in names.items()}
            batch = Batch(interpreter, programs)
            for name, ledger in batch.run().items():
                kinds = Counter(entry.kind for entry in ledger)
                tried.update(
                    {"programs": 1, "runs of programs": kinds["run"], "calls of steps": kinds["call"]}
                )
                if faults := judge(ledger):
                    lines = [heading(names[name], path), *faults, "", programs[name], "", *map(str, ledger)]
                    reports.append("\n".join(lines))
                    (tmp_path / f"{name}.txt").write_text(reports[-1])
                for fault in faults:
                    broken[fault.partition(":")[0]].add(names[name])
            tried += batch.tried
        if reports:
            summary = [f"{len(reports)} of {len(copies)} programs have faults. All reports: {tmp_path}/*.txt"]
            summary += [f"{rule}: seeds {sorted(found)}" for rule, found in sorted(broken.items())]
            pytest.fail("\n\n".join(["\n".join(summary), *sorted(reports, key=len)[:3]]), pytrace=False)
        assert interpreter.app.engine.check() == ()
    for what, number in tried.items():
        count(what, number)


def heading(seed: int, path: Address) -> str:
    without = f" DURA_TEST_WITHOUT={','.join(WITHOUT)}" if WITHOUT else ""
    option = "" if isinstance(path, Path) else " --postgres"
    return f"Seed {seed}: DURA_TEST_SEEDS={seed}{without} pytest tests/simulations/workflows/test_search.py{option}"
