"""Tasks and stores for the screens to show."""

from contextlib import suppress
from pathlib import Path

import pytest

from dura import DurableEngine, WorkflowSuspended
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from tui.support.harness import fill


def wait(engine: DurableEngine, event: str, seconds: float | None = 600.0, **spawn: object) -> str:
    """A task that waits for the event; its run's id."""
    engine.spawn_task(**{"name": "charge_order", "params": {"amount": 4200}, **spawn})  # type: ignore[arg-type]
    task = claim(engine)
    with suppress(WorkflowSuspended):
        engine.wait_for_event(
            run_id=task.run_id,
            task_id=task.task_id,
            step_name="approval",
            event_name=event,
            timeout_secs=seconds,
            claim_token=task.claim_token,
        )
    return task.run_id


@pytest.fixture
def still(path: Path, clock: ManualClock) -> Path:
    """A store without a writer."""
    engine = DurableEngine(path, clock=clock)
    fill(engine)
    engine.close()
    return path
