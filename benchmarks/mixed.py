"""The shape of mixed work, in which some tasks wait while others run their steps."""

from typing import Final

SLEEP_SECONDS: Final = 0.01

HALF_OF_STEPS: Final = 3
"""How many steps a parent has before its child, and again after its sleep."""


def sleeps_before(task: int, step: int) -> bool:
    """Whether an async task sleeps before a step. One task in ten does so once."""
    return task % 10 == 0 and step == 2


def same(number: int) -> int:
    return number
