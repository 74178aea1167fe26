"""Schedules, children and crashes together, in real processes."""

import sys
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine
from support.processes import forked
from support.processes.waiting import ask_to_stop, can_be_told_to_end, wait_until
from support.stores.stores import Address, rows

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("nightly.py")


def command(path: Address, time: str, processes: int = 1) -> list[str]:
    return [sys.executable, str(PROGRAM), f"2026-03-{time}+00:00", str(processes), str(path)]


def work(path: Address, time: str, *, nights: int, pools: tuple[int, ...] = (1,)) -> None:
    """Run pools of so many processes until all tasks of so many nights have ended."""
    running = [forked.Popen(command(path, time, processes)) for processes in pools]
    left = "SELECT COUNT(idempotency_key), COUNT(*) - COUNT(terminal_at) FROM tasks"
    try:
        wait_until(lambda: all(can_be_told_to_end(pool.pid) for pool in running))
        wait_until(lambda: rows(path, left) == [(nights, 0)])
    finally:
        for pool in running:
            ask_to_stop(pool.pid)
        codes = [pool.wait(timeout=60) for pool in running]
    assert not any(codes)


def two_nights(path: Address, kills: list[str], pools: tuple[int, ...]) -> list[tuple[Any, ...]]:
    """The tasks of the night in which Berlin has no 02:30, and of the next one."""
    work(path, "28T12:00", nights=0)
    for number, place in enumerate(kills):
        killed = forked.run([*command(path, f"29T01:{number}0"), place], check=False, timeout=60)
        assert abs(killed.returncode) == 9
    work(path, f"29T01:{len(kills)}0", nights=1)
    work(path, "30T00:30", nights=2, pools=pools)
    engine = DurableEngine(path)
    assert engine.check() == ()
    engine.close()
    return rows(
        path,
        "SELECT task_name, idempotency_key, t.state, completed_payload, params, attempts FROM tasks t "
        "JOIN runs ON run_id = last_attempt_run ORDER BY task_name, idempotency_key, params",
    )


@pytest.mark.crash
def test_a_nightly_import_that_is_killed_when_summer_time_begins_ends_like_an_undisturbed_one(
    tmp_path: Path, path: Address
) -> None:
    undisturbed = two_nights(tmp_path / "undisturbed.db", [], pools=(1,))
    assert two_nights(path, ["listed", "page 500", "told"], pools=(1, 2)) == undisturbed
    assert [task[:4] for task in undisturbed[1010:]] == [
        ("nightly", "schedule:nightly@2026-03-29T01:00:00+00:00", "completed", str(sum(range(1000)) - 7)),
        ("nightly", "schedule:nightly@2026-03-30T00:30:00+00:00", "completed", str(sum(range(10)) - 7)),
        *[("tell_somebody", None, "completed", "1")] * 2,
    ]
