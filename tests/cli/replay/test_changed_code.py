"""How the commands show tasks that an earlier version of the code has begun."""

import sys

import pytest

from cli.program.shop import Command
from dura import Context, Dura
from dura.testing import Sandbox
from support.scenarios import asking

STEPS = ["weigh", "wrap"]
app = Dura("packing.db")


@app.task
def pack(ctx: Context) -> None:
    """Has the steps that are in the list now."""
    for step in STEPS:
        ctx.step(step, len, step)
    ctx.ask("label", "Is it labelled?")
    ctx.ask("sent", "Is it sent?")


def test_a_kept_step_that_the_code_no_longer_asks_for_is_marked(
    dura: Command, sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = pack.spawn()
    sandbox.drain()
    path = app.engine.db_path
    assert "no longer called" not in dura("task", path, task.task_id).out
    monkeypatch.setattr(sys.modules[__name__], "STEPS", ["wrap"])
    app.answer(task, True)
    sandbox.drain()
    lines = dura("task", path, task.task_id).out.splitlines()
    [marked] = [line for line in lines if "no longer called by the code" in line]
    assert "weigh" in marked


def test_a_task_that_no_longer_fits_says_why_it_is_left_to_other_workers(
    dura: Command, sandbox: Sandbox
) -> None:
    ref = asking.app.engine.spawn_task(name="ship", params={"parcel": 7})
    sandbox.drain()
    path = asking.app.engine.db_path
    for shown in (dura("sleeping", path), dura("task", path, ref.task_id)):
        assert "corrected code: " in shown.out
        assert "parcel" in shown.out
