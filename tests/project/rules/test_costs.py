"""No task and no spawn costs more calls, statements or commits than `ceilings.json` allows. `make ceilings` records them."""

import json
import math
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from support.stores.stores import Address

pytestmark = pytest.mark.server

CEILINGS: Final = Path(__file__).with_name("ceilings.json")

MARGIN: Final = 0.03
"""For calls only: one more statement or commit always fails."""

Samples = dict[str, dict[str, list[int]]]


@pytest.mark.slow
def test_tasks_and_spawns_stay_within_their_ceilings(ready_file: Address) -> None:
    database = "sqlite" if isinstance(ready_file, Path) else "postgres"
    program = [sys.executable, str(Path(__file__).with_name("costs.py")), str(ready_file)]
    done = subprocess.run(program, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    samples: Samples = json.loads(done.stdout)
    if os.environ.get("DURA_TEST_RECORD"):
        record(database, samples)

    ceilings = json.loads(CEILINGS.read_text())[database]
    assert samples.keys() == ceilings.keys()
    risen = []
    for work, kinds in samples.items():
        for kind, counts in kinds.items():
            assert sum(counts), f"{work}: costs.py no longer sees any {kind}"
            # The order in which threads run adds work to some samples. A change of the code adds it to all.
            if min(counts) > ceilings[work][kind]:
                risen.append(f"  {work}: {min(counts)} {kind}, and the ceiling is {ceilings[work][kind]}")
    assert not risen, "\n".join(
        [
            f"These costs rose on {database}:",
            *risen,
            "Take the new work off this path. If it has to stay, run `make ceilings`; "
            "raising a ceiling needs a reason in its commit.",
        ]
    )


def record(database: str, samples: Samples) -> None:
    ceilings = json.loads(CEILINGS.read_text())
    ceilings[database] = {
        work: {kind: ceiling(kind, counts) for kind, counts in kinds.items()}
        for work, kinds in samples.items()
    }
    CEILINGS.write_text(json.dumps(ceilings, indent=2) + "\n")


def ceiling(kind: str, counts: list[int]) -> int:
    """What three of four samples stay within. The cheapest one may owe its count to an order that another machine never has."""
    usual = sorted(counts)[len(counts) * 3 // 4]
    return math.ceil(usual * (1 + MARGIN)) if kind == "calls" else usual
