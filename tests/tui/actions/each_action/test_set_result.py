"""On a task's page: giving a step its result, and the command that debugs the task."""

import sys

import pytest

from dura import Context, DurableEngine
from dura.base.store_address import without_password
from dura.base.text.shell_quoting import quoted
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.scenarios import stalled
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.harness import gone, open_task, running, says, until, view

pytestmark = pytest.mark.sqlite


def charge() -> int:
    raise OSError("the bank is down")


def order(ctx: Context) -> int:
    ctx.step("reserve", int)
    return ctx.step("charge", charge)


async def test_a_result_is_checked_as_it_is_typed_and_given_after_another_attempt_has_failed(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id, app = stalled.begin(engine, order)
    async with running(path, clock) as pilot:
        await open_task(pilot, task_id)
        await pilot.press("g", "H")
        await says(pilot, "select a step that failed")
        await pilot.press("j", "H")
        await says(pilot, "step charge", "Result type: a whole number")
        await pilot.press(*"1.5")
        await says(pilot, "result must be a whole number")
        clock.advance(60)
        stalled.work(engine, app)
        await pilot.press("backspace", "backspace")
        await gone(pilot, "result must be")
        [(run_id,)] = rows(path, "SELECT last_attempt_run FROM tasks")
        await until(pilot, lambda: run_id in (pilot.app.screen.command() or ""))
        await pilot.press("enter", "y")
        await says(pilot, "set the result of step 'charge'", "set by hand (")
    stalled.work(engine, app)
    assert rows(path, "SELECT state, completed_payload FROM tasks") == [("completed", "1")]


async def test_the_debug_command_names_the_application_once_a_pool_has_registered_it(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id, app = stalled.begin(engine, order)
    rest = f"--store {quoted(without_password(str(path)))} --task {task_id} --pdb"
    async with running(path, clock, read_only=True, size=(120, 24)) as pilot:
        await pilot.press("d")
        await says(pilot, "open a task")
        await open_task(pilot, task_id)
        await pilot.press("d")
        await until(pilot, lambda: pilot.app.clipboard == f"dura replay MODULE:APP {rest}")
        monkeypatch.setattr(sys.modules[__name__], "shop", app, raising=False)
        Registration(PoolState(engine=engine, handlers=app.handlers()), ["w"], "").renew()
        await until(pilot, lambda: view(pilot).shown_task().app)
        await pilot.press("d")
        await until(pilot, lambda: pilot.app.clipboard == f"dura replay {__name__}:shop {rest}")
