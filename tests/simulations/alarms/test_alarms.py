"""The monitor alarms when a change harms tasks, and stays quiet on healthy stores.

The seeds of this test are not for tuning. To study a mistake, look for a similar one with `simulations.alarms.run`, on seeds below 1000.
"""

import faulthandler
import itertools
import os
import sys

import pytest

from simulations.alarms.cases import Score, cases_of
from support.runner.searching import SOAK

pytestmark = [pytest.mark.search, pytest.mark.slow, pytest.mark.release]

FIRST_SEED = 1000
CASES = int(os.environ.get("DURA_TEST_EXAMPLES", "40"))
"""The least number of harmful cases, and of healthy ones."""


@pytest.mark.skipif(SOAK, reason="it measures the same seeds each time")
@pytest.mark.skipif(sys.platform != "linux", reason="the simulated pools show by their locks that they live")
def test_at_most_one_in_twenty_harms_is_missed_and_one_in_twenty_healthy_stores_alarms(tmp_path, count):
    faulthandler.cancel_dump_traceback_later()  # It takes minutes without hanging.
    changes, operations, seeds = Score(), Score(), itertools.count(FIRST_SEED)
    # Operations are counted apart, so that these short cases do not end the search earlier.
    while min(changes.harmful, changes.healthy) < CASES:
        for case in cases_of(next(seeds), tmp_path):
            (operations if case.change.is_operation else changes).add(case)
    count("harmful changes", changes.harmful)
    count("harmful changes without an alarm", changes.missed)
    count("harmful changes with a flapping alarm", changes.flapping)
    count("healthy stores", changes.healthy)
    count("healthy stores with an alarm", changes.false_alarms)
    count("harmful operations", operations.harmful)
    count("harmful operations without an alarm", operations.missed)
    count("healthy operations", operations.healthy)
    count("healthy operations with an alarm", operations.false_alarms)
    count("cases with advice", changes.advised + operations.advised)
    count("cases with harmful advice", changes.harmful_advice + operations.harmful_advice)
    count("alarms that outlast a repair", changes.lingering + operations.lingering)
    report = f"Changes: {changes}. Operations: {operations}."
    assert 20 * changes.missed <= changes.harmful, report
    assert 20 * changes.false_alarms <= changes.healthy, report
    assert 20 * changes.harmful_advice <= max(changes.advised, CASES), report
    assert 20 * changes.lingering <= max(changes.advised, CASES), report
    assert 20 * operations.false_alarms <= max(operations.healthy, CASES), report
    # A deploy is judged by a few tasks, so a single one that is a little late can make it harmful.
    assert operations.missed <= 1, report
    assert operations.harmful_advice == operations.lingering == 0, report
    # The operator knows advice by its words, and must not fall idle when those change.
    assert 2 * changes.advised >= changes.harmful, report
