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


def usual_or_new(seeds: Sequence[int]) -> Sequence[int]:
    """These seeds, or as many new ones in a soak."""
    return range(SOAK_SEED, SOAK_SEED + len(seeds)) if SOAK else seeds


def batches(*usual: range) -> Sequence[object]:
    """The cases of a generator's test, each with a range of seeds.

    In a soak, or with `DURA_TEST_PROGRAMS=17` or `0-999`, each seed is a case, so a failure hides no other.
    """
    low, _, high = os.environ.get("DURA_TEST_PROGRAMS", "").partition("-")
    if low or SOAK:
        seeds = range(int(low), int(high or low) + 1) if low else range(SOAK_SEED, SOAK_SEED + 1000)
        usual = tuple(range(seed, seed + 1) for seed in seeds)
    return [pytest.param(each, id=str(each.start)) for each in usual]
