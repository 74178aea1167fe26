"""A time that follows `≤` is never shorter than the time that it stands for."""

from datetime import UTC, datetime, timedelta

import pytest

from dura.monitor.format.format_values import ago_at_most, took

NOW = datetime(2026, 1, 31, tzinfo=UTC)
DAY = 86_400


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (-1, "0s"), (0, "0s"), (0.0002, "1ms"), (0.32, "320ms"), (0.9995, "1s"), (1.2, "2s"), (10, "10s"),
        (59.5, "1m 00s"), (172.1, "2m 53s"), (599.5, "10m"), (601, "11m"), (3_601, "1h 01m"), (DAY - 1, "1d"),
        (DAY + 1, "1d 1h"), (100 * DAY + 1, "101d"),
    ],
)  # fmt: skip
def test_an_inexact_duration_is_rounded_up(seconds: float, text: str) -> None:
    assert took(seconds, exact=False) == f"≤{text}"


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-5, "0s"), (0.2, "1s"), (45, "45s"), (59.5, "1m"), (120, "2m"), (172, "3m"), (DAY + 1, "1d 1h")],
)
def test_an_inexact_age_is_rounded_up(seconds: float, text: str) -> None:
    assert ago_at_most(NOW - timedelta(seconds=seconds), NOW, exact=False) == f"≤{text}"


def test_exact_times_are_rounded_down() -> None:
    assert took(172.9, exact=True) == "2m 52s"
    assert ago_at_most(NOW - timedelta(seconds=172), NOW, exact=True) == "2m"
