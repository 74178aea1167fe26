"""The seeds with which interleavings are searched."""

from typing import Final

from simulations.interleavings.stage import Stage
from support.runner.searching import CHOSEN_SEEDS, usual_or_new

SEEDS: Final = 20
"""On a server, where a play takes much longer, a tenth of them."""


def seeds(stage: Stage) -> list[int]:
    return list(CHOSEN_SEEDS or usual_or_new(range(SEEDS // (10 if stage.on_server else 1))))
