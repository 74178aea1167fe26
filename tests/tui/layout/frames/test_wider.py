"""A wider terminal shows no less, and a narrow one spends its cells on what differs."""

from datetime import timedelta

import pytest

from dura import DurableEngine
from support.stores.claims import claim
from tui.support.harness import running, text

pytestmark = pytest.mark.sqlite


def spawn_photos(engine: DurableEngine) -> None:
    for number in range(30):
        engine.spawn_task(
            name="resize_photo",
            params={"file": f"{'bicycle' if number else 'lamp'}-seen-from-the-left-{number:02}"},
            idempotency_key=f"a-key-that-is-too-long-{number}",
            available_after=timedelta(hours=1),
        )


def fail(engine: DurableEngine) -> None:
    engine.spawn_task(name="sync", params=None, max_attempts=1, priority=9)
    engine.fail_run(run_id=claim(engine).run_id, reason={"type": "HTTPError", "message": "401 " + "no " * 25})


async def test_a_parameter_that_is_cut_keeps_the_part_that_differs(path, engine, clock) -> None:
    spawn_photos(engine)
    fail(engine)
    async with running(path, clock) as pilot:
        await pilot.press("5")
        rows = [line for line in text(pilot).splitlines() if "resize_photo" in line]
        assert len(set(rows)) == len(rows) > 10
        assert "…29" in rows[0]
