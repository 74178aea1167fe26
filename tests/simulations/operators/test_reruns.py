"""A completed task of a generated family is rerun from every step. Each rerun is refused, or does what its plan lists.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from typing import Final

import pytest

from simulations.operators.reruns import MISHAPS, judge, operate, source_of
from support.runner.searching import batches

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow]

SEEDS: Final = range(12)
SERVER_SEEDS: Final = 4


@pytest.fixture(autouse=True)
def quiet(caplog):
    caplog.set_level(logging.CRITICAL, "dura")


@pytest.mark.parametrize("seeds", batches(SEEDS))
def test_a_rerun_is_refused_or_has_the_effects_that_its_plan_lists(seeds, server, count):
    seen = Counter()
    for seed in seeds if server is None else seeds[:SERVER_SEEDS]:
        for rerun in operate(seed, server):
            if faults := list(judge(rerun)):
                again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/operators/test_reruns.py{' --postgres' if server else ''}"
                report = [again, *faults, "", source_of(seed), "", str(rerun.plan), *map(str, rerun.ledger)]
                pytest.fail("\n".join(report), pytrace=False)
            mishaps = [each.kind for each in rerun.ledger if each.kind in MISHAPS]
            seen.update(mishaps or ["refused" if rerun.plan is None else "undisturbed"])
    count("reruns from a step carried out", seen.total() - seen["refused"])
    count("reruns from a step refused", seen["refused"])
    if seeds == SEEDS and server is None:
        assert seen["undisturbed"] > seen["refused"], seen
        assert seen.keys() >= {"refused", *MISHAPS}, seen
