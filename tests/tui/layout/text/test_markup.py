"""Text from the store is never treated as markup, escape sequences or links."""

import pytest

from dura import DurableEngine
from dura_tui.settings.view_registry import VIEW_SPECS
from monitor.lists.monitored import finish_step, park
from support.processes.scheduling import scheduled
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.button import LIT
from tui.support.harness import go_to, monitor, running, says, table, text, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

EVIL = "[b]x[/] [/no]\x1b[2J"
SEEN = "[b]x[/] [/no]\\x1b[2J"


@pytest.fixture
def evil(engine: DurableEngine) -> tuple[str, str]:
    """A failed task and a waiting one, every name of which is hostile."""
    failed = engine.spawn_task(
        name=EVIL, params={EVIL: EVIL}, max_attempts=1, steps=[EVIL], queue=EVIL, idempotency_key=EVIL
    )
    task = claim(engine, worker_id=EVIL)
    finish_step(engine, task, EVIL, EVIL)
    engine.fail_run(
        run_id=task.run_id,
        reason={"type": EVIL, "message": EVIL, "traceback": EVIL},
        claim_token=task.claim_token,
    )
    waiting = engine.spawn_task(name=EVIL, params=None, queue=EVIL)
    task = claim(engine, worker_id=EVIL)
    park(engine, task, EVIL, 9, step=EVIL)
    engine.spawn_task(name=EVIL, params=None, queue=EVIL)
    claim(engine, worker_id=EVIL)
    engine.emit_event(event_name=EVIL + "2", payload=EVIL, actor=EVIL)
    engine.set_state(namespace=EVIL, key=EVIL, value=EVIL)
    return failed.task_id, waiting.task_id


@pytest.mark.parametrize("size", [(80, 24), (200, 50)])
async def test_hostile_text_is_shown_as_it_is_in_every_view(
    size: tuple[int, int], path: Address, engine: DurableEngine, evil: tuple[str, str], clock: ManualClock
) -> None:
    failed, waiting = evil
    scheduled(engine, name=EVIL)
    async with running(path, clock, size=size) as pilot:
        for view in VIEW_SPECS:
            await pilot.press(view.key)
            await says(pilot, "[b]x[/]")
            assert "\x1b" not in text(pilot)
        await go_to(pilot, "5", failed)
        await says(pilot, "[b]x[/]")
        await pilot.press("R")
        await pilot.press("down")
        await says(pilot, f"Rerun from {SEEN}")
        await pilot.press("down", "enter")
        await says(pilot, f"{LIT}Requeue", f"Rerun from {SEEN}")
        await pilot.press("escape", "escape", "enter")
        await until(pilot, lambda: f"step\0{EVIL}" in table(pilot).keys)
        table(pilot).move_to(f"step\0{EVIL}")
        await pilot.press("enter")
        await says(pilot, f"step {SEEN}")
        await pilot.press("escape", "G", "enter")
        await says(pilot, "why attempt 1 failed", f"{SEEN}: {SEEN}")
        await pilot.press("escape", "c")
        await says(pilot, f"only a task that has not ended can be cancelled: {SEEN}")
        await go_to(pilot, "8", f"awaited\0{EVIL}")
        await pilot.press("e")
        await says(pilot, "Emit an event", "Wakes   ", f"{SEEN} {waiting[-8:]}")
        assert monitor(pilot).trouble is None
