"""A task's page and pane follow its latest step, and say each thing once."""

import threading

import pytest

from dura import Context, Dura, GiveUp, Step
from dura.cli import main
from dura.monitor.task.steps import step_key
from monitor.lists.monitored import finish_step
from support.scenarios import stalled
from support.stores.claims import claim
from tui.support.harness import go_to, open_task, running, says, table, text

pytestmark = pytest.mark.sqlite


def finish(engine, task, *numbers):
    for number in numbers:
        finish_step(engine, task, f"chunk {number}", None)


async def test_the_present_is_followed_until_the_cursor_moves_and_again_from_the_last_row(
    path, engine, clock
):
    engine.spawn_task(name="load", params={})
    task = claim(engine)
    finish(engine, task, 0)
    async with running(path, clock, size=(80, 24)) as pilot:
        await go_to(pilot, "5", task.task_id)
        await says(pilot, "✓ chunk 0", "● after chunk 0")
        finish(engine, task, 1)
        await pilot.press("enter")
        await says(pilot, "esc back", "● after chunk 1")
        await pilot.press("up")
        finish(engine, task, 2)
        # The step under the cursor stays in sight, although it is now one of three repetitions.
        await says(pilot, "✓ chunk 0…2 ▾", "● after chunk 2")
        assert table(pilot).key == step_key("chunk 1")
        await pilot.press("left", "G")
        finish(engine, task, 3)
        await says(pilot, "✓ chunk 0…3 ▸", "● after chunk 3")
        engine.complete_run(run_id=task.run_id, result=4, claim_token=task.claim_token)
        await says(pilot, "✓ result")
        assert table(pilot).key == "result"


async def test_the_running_step_of_a_long_task_is_visible_without_a_key(path, engine, clock):
    app, may_end = Dura(str(path)), threading.Event()

    @app.task(name="load")
    def load(ctx: Context) -> None:
        for number in range(30):
            ctx.step(f"chunk {number}", int)
        ctx.step("chunk 30", may_end.wait)

    load.spawn()
    with app.workers(1):
        try:
            async with running(path, clock, size=(80, 24)) as pilot:
                await pilot.press("5")
                await says(pilot, "✓ chunk 0…29", "● chunk 30")
        finally:
            may_end.set()


async def test_a_failed_undo_says_why_the_task_had_failed(path, engine, clock, capsys):
    def trip(ctx: Context) -> None:
        ctx.step("flight", int)
        ctx.on_failure(Step("refund", attempts=1), lambda: stalled.throw(OSError("refused")))
        raise GiveUp("no car")

    task_id, _ = stalled.begin(engine, trip)
    main(["why", str(path), task_id])
    assert "The task originally failed with GiveUp: no car" in capsys.readouterr().out
    async with running(path, clock) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "UndoFailed", "The task originally failed with GiveUp: no car")
        assert "should have undone" not in text(pilot)
