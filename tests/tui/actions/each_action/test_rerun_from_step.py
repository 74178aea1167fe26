"""The key for a rerun repeats a completed task from the step that is selected on its page."""

import pytest

from dura import process_task
from dura.cli import main
from dura.monitor.task.steps import step_key
from support.stores.claims import claim
from tui.support.harness import caught_up, in_dialog, open_task, running, says, table, text

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


async def test_the_selected_step_is_the_first_that_runs_again(path, engine, clock):
    done = []

    def order(engine, task):
        for step in "charge", "invoice", "mail":
            engine.checkpoint(task_id=task.task_id, step_name=step, fn=lambda step=step: done.append(step))

    task_id = engine.spawn_task(name="order", params=None).task_id
    process_task(engine, handlers={"order": order}, task=claim(engine))
    async with running(path, clock) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "O run again")
        await pilot.press("O")
        assert "The copy keeps" not in in_dialog(pilot)
        await pilot.press("escape")
        table(pilot).move_to(step_key("invoice"))
        await caught_up(pilot)
        await says(pilot, "O rerun from this step")
        await pilot.press("O")
        await says(pilot, "The copy keeps step 'charge'.", "It runs steps 'invoice' and 'mail' again")
        await pilot.press("2", "y")
        await says(pilot, "runs again from step 'invoice'")
    process_task(engine, handlers={"order": order}, task=claim(engine))
    assert done == ["charge", "invoice", "mail", "invoice", "mail"]


async def test_a_copy_names_its_original(path, engine, clock, capsys):
    def order(engine, task):
        for step in "charge", "invoice":
            engine.checkpoint(task_id=task.task_id, step_name=step, fn=lambda: None)

    original = engine.spawn_task(name="order", params=None).task_id
    process_task(engine, handlers={"order": order}, task=claim(engine))
    assert main(["rerun", str(path), original, "--from-step", "invoice", "--yes"]) == 0
    copy = claim(engine)
    process_task(engine, handlers={"order": order}, task=copy)
    capsys.readouterr()
    main(["task", str(path), copy.task_id])
    pages = [capsys.readouterr().out]
    async with running(path, clock, size=(120, 40)) as pilot:
        await open_task(pilot, copy.task_id)
        await caught_up(pilot)
        await says(pilot, "O run again")
        pages.append(text(pilot))
    for page in pages:
        assert f"copy of {original[-8:]}" in page
        assert "irreversible" not in page
        assert "finished" not in page
