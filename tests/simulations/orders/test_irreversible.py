"""In generated families, an undo step runs if and only if no irreversible step after it has happened.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from typing import Final

import pytest

from simulations.orders.irreversible import HARMLESS, asks_before_undo, judge, operate, source_of
from support.runner.searching import batches

pytestmark = [pytest.mark.search, pytest.mark.slow]

SEEDS: Final = range(60)
SUCCESSOR_SHIPS: Final = range(148, 149)
"""The successor of a child finishes an irreversible step, and then the parent is cancelled."""
HANDLER_SHIPS: Final = range(597052023, 597052024)
"""A requeue leaves an irreversible handler behind, in a task that does not ask before undo."""
HANDLER_OF_CHILD_SHIPS: Final = range(360119703, 360119704)
"""The same happens to the handler of a child's failure."""


@pytest.fixture(autouse=True)
def quiet(caplog):
    caplog.set_level(logging.CRITICAL, "dura")


@pytest.mark.parametrize("seeds", batches(SEEDS, SUCCESSOR_SHIPS, HANDLER_SHIPS, HANDLER_OF_CHILD_SHIPS))
def test_only_the_undo_steps_before_an_irreversible_effect_are_left_out(seeds, server, count):
    seen = Counter()
    for seed in seeds if server is None else seeds[:15]:
        ledger = operate(source := source_of(seed), seed, server)
        seen.update(judge(source, ledger, asks=asks_before_undo(seed)))
        if faults := seen.keys() - HARMLESS:
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/orders/test_irreversible.py{' --postgres' * bool(server)}"
            pytest.fail("\n".join([again, *faults, "", source, "", *map(str, ledger)]), pytrace=False)
    count("undo steps left out for irreversible steps", seen["kept"])
    if seeds == SEEDS and server is None:
        assert seen.keys() >= {"undone", "kept"}


@pytest.mark.parametrize(
    ("rule", "old", "new"),
    [("both", ", irreversible=True", ""), ("missing", "once=True)", "once=True, irreversible=True)")],
    ids=["without the option", "with the option on other steps"],
)
def test_the_judge_objects(rule, old, new):
    assert any(
        verdict.startswith(rule)
        for seed in SEEDS
        for verdict in judge(source_of(seed), operate(source_of(seed).replace(old, new), seed))
    )
