"""The page of a handler that has failed in a checkpoint."""

import pytest

from dura import ClaimedTask, DurableEngine, process_task
from dura.monitor.task.error import short_path
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import open_task, running, says, text

pytestmark = pytest.mark.sqlite


def send() -> None:
    raise TimeoutError("no answer")


def mail(engine: DurableEngine, task: ClaimedTask) -> None:
    engine.checkpoint(task_id=task.task_id, step_name="render", fn=str)
    engine.checkpoint(task_id=task.task_id, step_name="send", fn=send)


async def test_the_page_names_the_checkpoint_and_enter_shows_the_whole_path(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = engine.spawn_task(name="mail", params=None, max_attempts=1).task_id
    process_task(engine, handlers={"mail": mail}, task=claim(engine))
    async with running(path, clock, size=(140, 45)) as pilot:
        await open_task(pilot, task_id)
        line = send.__code__.co_firstlineno + 1
        await says(pilot, f"{short_path(__file__)}:{line} in send", 'raise TimeoutError("no answer")')
        assert text(pilot).count("✗ send") == 1
        await pilot.press("enter")
        await says(pilot, f'File "{__file__[:60]}')
