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


def finish(engine, task, *numbers):
    for number in numbers:
        finish_step(engine, task, f"chunk {number}", None)


@pytest.mark.parametrize("done", [62, 10_000])
async def test_the_latest_step_is_followed_until_the_cursor_moves_and_again_from_the_last_row(
    path, engine, clock, done
):
    engine.spawn_task(name="load", params={})
    task = claim(engine)
    finish(engine, task, *range(done))
    async with running(path, clock, size=(80, 24)) as pilot:
        await go_to(pilot, "5", task.task_id)
        await says(pilot, f"✓ chunk {done - 1}")
        finish(engine, task, done)
        await says(pilot, f"✓ chunk {done}")
        await pilot.press("enter")
        await says(pilot, "esc back", f"✓ chunk {done}")
        finish(engine, task, done + 1)
        await says(pilot, f"✓ chunk {done + 1}")
        assert not [word for word in ("null", "attempt 1", "enqueued", "ATTEMPTS") if word in text(pilot)]
        await pilot.press("up")
        finish(engine, task, done + 2)
        await says(pilot, f"steps {done + 3}")
        assert table(pilot).key == step_key(f"chunk {done}")
        await pilot.press("G")
        finish(engine, task, done + 3, done + 4)
        await says(pilot, f"✓ chunk {done + 4}")
        assert ("unlisted" in table(pilot).keys) == (done > 500)
        if done > 500:
            # The rows above are the parameters and all steps that are out of sight.
            above = 1 + done + 5 - len(table(pilot).keys[table(pilot).scroll_offset.y :])
            await says(pilot, f"▴ {above:,} above   ")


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
                await says(pilot, "✓ chunk 29", "▶ chunk 30")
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
