"""The seeds with which interleavings are searched."""

import os
from typing import Final

from simulations.interleavings.stage import Stage
from support.runner.searching import usual_or_new

ONE: Final = os.environ.get("DURA_TEST_SEED")
SEEDS: Final = int(os.environ.get("DURA_TEST_SEEDS", "20"))
"""On a server, where a play takes much longer, a tenth of them."""


def seeds(stage: Stage) -> list[int]:
    if ONE is not None:
        return [int(ONE)]
    return list(usual_or_new(range(SEEDS // (10 if stage.on_server else 1))))
