"""The monitor alarms when a change harms tasks, and stays quiet on healthy stores.

The seeds of this test are not for tuning. To study a mistake, look for a similar one with `health.run`, on seeds below 1000.
"""

import faulthandler
import itertools
import os
import sys

import pytest

from health.cases import Score, cases_of
from support.searching import SOAK

pytestmark = pytest.mark.search

FIRST_SEED = 1000
CASES = int(os.environ.get("DURA_TEST_EXAMPLES", "40"))
"""The least number of harmful cases, and of healthy ones."""


@pytest.mark.skipif(SOAK, reason="it measures the same seeds each time")
@pytest.mark.skipif(sys.platform != "linux", reason="the simulated pools show by their locks that they live")
def test_at_most_one_in_twenty_harms_is_missed_and_one_in_twenty_healthy_stores_alarms(
    tmp_path, count, pytestconfig
):
    faulthandler.cancel_dump_traceback_later()  # It takes minutes without hanging.
    score, seeds = Score(), itertools.count(FIRST_SEED)
    while min(score.harmful, score.healthy) < CASES // pytestconfig.getoption("--one-in"):
        for case in cases_of(next(seeds), tmp_path):
            score.add(case)
    count("harmful changes", score.harmful)
    count("harmful changes without an alarm", score.missed)
    count("harmful changes with a flapping alarm", score.flapping)
    count("healthy stores", score.healthy)
    count("healthy stores with an alarm", score.false_alarms)
    # A sample is the beginning of the same cases, and may contain all of their mistakes.
    assert 20 * score.missed <= max(score.harmful, CASES), str(score)
    assert 20 * score.false_alarms <= max(score.healthy, CASES), str(score)
