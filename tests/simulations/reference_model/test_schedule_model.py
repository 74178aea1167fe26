"""A schedule agrees with a model that counts minutes, after any sequence of restarts, pauses and downtime."""

from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dura import Cron, DurableEngine, Every
from dura.timing import Missed
from support.processes.scheduling import scheduled
from support.stores.clocks import ManualClock
from support.stores.stores import Address, NewStore, rounds, rows

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow]

_MOVES = st.tuples(st.integers(0, 30), st.sampled_from(["look", "look", "restart", "pause", "resume"]))


@pytest.mark.parametrize("missed", ["once", "all", "skip"])
def test_schedule_and_model_agree(missed: Missed, path: Address, new_store: NewStore) -> None:
    timings: list[Cron | Every] = [
        Cron("*/5 * * * *", missed=missed, overlap="allow"),
        Every(300, missed=missed, overlap="allow"),
    ]

    @settings(max_examples=rounds(path, 25), database=None)
    @given(st.sampled_from(timings), st.lists(_MOVES, min_size=8, max_size=30))
    def compare(when: Cron | Every, moves: list[tuple[int, str]]) -> None:
        clock = ManualClock()
        with new_store(), closing(DurableEngine(path, clock=clock, synchronous="NORMAL")) as engine:
            play(engine, clock, when, moves)

    def play(
        engine: DurableEngine, clock: ManualClock, when: Cron | Every, moves: list[tuple[int, str]]
    ) -> None:
        scheduler = scheduled(engine, when)
        now, served, paused, expected = 0, 0, False, []
        for minutes, move in moves:
            clock.advance(60 * minutes)
            now += minutes
            if move == "restart":
                scheduler = scheduled(engine, when)
            elif move == "pause":
                assert engine.pause_schedule("nightly") is not paused
                paused = True
            elif move == "resume":
                assert engine.resume_schedule("nightly") is paused
                served, paused = now if paused else served, False
            else:
                while (left := scheduler.spawn_due()) is not None and left <= 0:
                    pass
                due = [minute for minute in range(served + 1, now + 1) if minute % 5 == 0 and not paused]
                expected += {"all": due, "once": due[-1:], "skip": [each for each in due if now - each <= 1]}[
                    missed
                ]
                served = now
        assert engine.check() == ()
        assert rows(path, "SELECT idempotency_key FROM tasks ORDER BY rowid") == [
            (f"schedule:nightly@2026-01-01T{minute // 60:02}:{minute % 60:02}:00+00:00",)
            for minute in expected
        ]

    compare()
