"""On a small screen, long texts do not push a dialog's choices out of sight, and a plan uses the free rows."""

import json

import pytest

from dura import process_task
from dura.monitor.task.steps import step_key
from support.stores.claims import claim
from tui.support.harness import ask, caught_up, gone, in_dialog, open_task, running, says, table, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

REJECTED = "550 5.1.1 <accounts@{}.example>: Recipient address rejected: user unknown in the table"


def fail_invoices(engine, steps):
    for customer in ("acme", "globex", "initech", "umbrella") * 3:
        engine.spawn_task(name="send_invoice", params=None, max_attempts=1)
        task = claim(engine)
        for step in range(steps):
            engine.checkpoint(task_id=task.task_id, step_name=f"render page {step}", fn=str)
        reason = {"type": "ConnectionRefusedError", "message": REJECTED.format(customer)}
        engine.fail_run(run_id=task.run_id, reason=reason)


async def shows(pilot, *words):
    await until(pilot, lambda: all(word in in_dialog(pilot) for word in words))


@pytest.mark.parametrize("steps", [1, 7])
async def test_a_bulk_requeue_shows_its_choices_below_long_errors(path, engine, clock, steps):
    fail_invoices(engine, steps)
    always = "12 tasks", "accounts@", "1 other message", "y Requeue"
    async with running(path, clock) as pilot:
        await pilot.press("6", "R")
        await shows(pilot, *always)
        for step in range(steps):
            await pilot.press("down")
            await shows(pilot, f"● Rerun from render page {step}", *always)
        await pilot.press("down", "enter", "r")
        await shows(pilot, "● Start from scratch", *always)
        await pilot.resize_terminal(200, 50)
        await shows(pilot, "● Start from scratch", "user unknown in the")
        await pilot.resize_terminal(80, 24)
        await shows(pilot, "● Start from scratch", *always)


@pytest.mark.parametrize(
    ("form", "choices"),
    [({"type": "boolean"}, ["Yes", "No"]), ({"enum": ["refund", "replace", "reject"]}, ["refund", "reject"])],
    ids=["yes or no", "list"],
)
async def test_a_long_question_with_details_shows_its_answers(path, engine, clock, form, choices):
    engine.spawn_task(name="review", params=None)
    details = json.dumps({f"item {number}": number for number in range(30)})
    ask(engine, claim(engine), "The parcel was damaged.\n" * 20, form, details=details)
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        await shows(pilot, "The parcel was damaged.", "item 0", *choices)
        assert pilot.app.screen.box.max_scroll_y == 0


@pytest.mark.parametrize(("steps", "fits"), [(8, True), (60, False)])
async def test_the_plan_of_a_rerun_fills_the_screen_before_it_scrolls(path, engine, clock, steps, fits):
    names = [f"transcode rendition {number}" for number in range(steps)]

    def publish(engine, task):
        for name in names:
            engine.checkpoint(task_id=task.task_id, step_name=name, fn=int)

    task_id = engine.spawn_task(name="publish", params=None).task_id
    process_task(engine, handlers={"publish": publish}, task=claim(engine))
    async with running(path, clock) as pilot:
        await open_task(pilot, task_id)
        await pilot.press("right")
        table(pilot).move_to(step_key(names[3]))
        await caught_up(pilot)
        await pilot.press("O")
        await shows(pilot, "never runs on_failure steps", f"task {task_id}")
        if not fits:
            await says(pilot, "pgdn shows")
            assert pilot.app.screen.box.region.height >= 22
            await pilot.press("pagedown", "pagedown")
        await shows(pilot, "The code between the steps runs again")
        await gone(pilot, "pgdn shows")
