"""The seeds of the searches. They are always the same, except in a soak, where each round has a seed of its own."""

import os
from collections.abc import Sequence
from typing import Final

import pytest

SEED_VARIABLE: Final = "DURA_TEST_SOAK"

SOAK_SEED: Final = int(os.environ.get(SEED_VARIABLE) or 0)
"""The seed of this round of a soak, or 0 outside a soak."""

SOAK: Final = bool(SOAK_SEED)
"""Whether this is a round of a soak. A test may do more then, but must end within a few minutes."""

_BOUNDS: Final = [int(bound) for bound in os.environ.get("DURA_TEST_SEEDS", "").split("-") if bound]

CHOSEN_SEEDS: Final = range(_BOUNDS[0], _BOUNDS[-1] + 1) if _BOUNDS else range(0)
"""The seeds that `DURA_TEST_SEEDS=17` or `0-999` asks for."""

ONE_SEED: Final = str(CHOSEN_SEEDS[0] if CHOSEN_SEEDS else SOAK_SEED)
"""The seed of a test that needs only one."""


def usual_or_new(seeds: Sequence[int]) -> Sequence[int]:
    """These seeds, or as many new ones in a soak."""
    return range(SOAK_SEED, SOAK_SEED + len(seeds)) if SOAK else seeds


def batches(*usual: range) -> Sequence[object]:
    """The cases of a generator's test, each with a range of seeds.

    In a soak, or if seeds are chosen, each seed is a case, so a failure hides no other.
    """
    if CHOSEN_SEEDS or SOAK:
        usual = tuple(range(seed, seed + 1) for seed in CHOSEN_SEEDS or range(SOAK_SEED, SOAK_SEED + 1000))
    return [pytest.param(each, id=str(each.start)) for each in usual]
