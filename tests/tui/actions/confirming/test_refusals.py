"""What a dialog offers while its action would be refused."""

from dataclasses import replace

import pytest

from dura import Context, Dura, GiveUp, Monitor, Step, process_task
from dura.records import Want
from support.stores.claims import started
from support.stores.stores import rows
from tui.support.button import LIT
from tui.support.harness import ask, go_to, running, says

pytestmark = pytest.mark.sqlite


async def test_a_parent_whose_child_cannot_come_back_can_be_requeued_without_it(path, engine, clock):
    app = Dura(path)
    app.use(engine)

    def fail():
        raise GiveUp("no van")

    @app.task(name="child")
    def child(ctx: Context, number: int) -> None:
        ctx.step("charge", str)
        ctx.on_failure(Step("refund", attempts=1), fail)
        ctx.step("ship", fail)

    @app.task(name="parent", attempts=1)
    def parent(ctx: Context) -> None:
        ctx.map("children", child, [1])

    task_id = parent.spawn().task_id
    while claimed := engine.claim_task(worker_id="w"):
        process_task(engine, handlers=app.handlers(), task=claimed)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await says(pilot, "requeue refused")
        await pilot.press("down")
        await says(pilot, "● Resume without children", f"{LIT}Requeue")
        await pilot.press("y")
        await says(pilot, "✓ requeued")
    assert dict(rows(path, "SELECT task_name, state FROM tasks")) == {"parent": "pending", "child": "failed"}


async def test_a_question_that_is_open_again_takes_an_answer(path, engine, clock):
    task = started(engine, name="refund", params=None)
    event = ask(engine, task, "Refund?", {"type": "boolean"})
    with Monitor(path, clock=clock) as monitor:
        detail = monitor.snapshot(Want(task_id=task.task_id)).task
    async with running(path, clock) as pilot:
        await go_to(pilot, "4", event)
        await pilot.press("i")
        dialog = pilot.app.screen
        dialog.take_task(replace(detail, waits=()))
        assert "no longer open" in dialog.objection
        dialog.take_task(detail)
        await pilot.press("down", "y")
        await says(pilot, "✓ answered")
