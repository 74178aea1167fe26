"""Follows the README: saves its files in the folder that it names, and runs its commands as written."""

import shlex
import signal
import subprocess
from contextlib import closing, contextmanager

import pytest

from docs.support.checkout import copy_checkout, folder_after
from docs.support.pages import ENVIRONMENT, on_a_terminal
from dura import Context, Dura, DurableEngine, Step, StepFailed
from dura.testing import Sandbox
from releases.manual.manuals import manuals
from support.processes.waiting import can_be_told_to_end, wait_until

pytestmark = pytest.mark.slow

README = "README.md"
manual = manuals(README)


@pytest.fixture
def folder(manual, tmp_path):
    checkout = copy_checkout(tmp_path)
    make, enter, _ = manual.blocks(README, "sh")
    assert folder_after(make.text, checkout).samefile(checkout)
    first, second = (folder_after(enter.text, checkout) for _ in range(2))
    assert first == second
    for block in manual.blocks(README, "python"):
        (first / block.saved_as).write_text(block.text)
    return first


def quoted(manual, text):
    """Return a command or an output, which the README has to show in its prose."""
    assert f"`{text}`" in manual.files[README]
    return text


@contextmanager
def running(command, folder):
    """Run a command, and kill it at the end. Its output is added to `printed`."""
    environment = ENVIRONMENT | {"PYTHONUNBUFFERED": "1"}
    with (folder / "printed").open("a") as printed:
        process = subprocess.Popen(shlex.split(command), cwd=folder, env=environment, stdout=printed)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def press_ctrl_c(process):
    wait_until(lambda: can_be_told_to_end(process.pid))
    process.send_signal(signal.SIGINT)
    assert process.wait(timeout=60) == 0


def test_a_worker_runs_the_job(manual, folder):
    [typed] = manual.blocks(README, "pycon")
    (folder / "typed.txt").write_text(typed.text)
    with running(quoted(manual, "dura worker jobs:app"), folder) as worker:
        shown = on_a_terminal("python -m doctest typed.txt && echo as printed", folder)
        assert shown.endswith("as printed\n")
        press_ctrl_c(worker)


@pytest.mark.crash
def test_the_order_survives_a_kill_and_takes_an_answer(manual, folder):
    printed = (folder / "printed").read_text
    with running(quoted(manual, "python shop.py"), folder):
        wait_until(printed)
        with closing(DurableEngine(folder / "shop.db", create=False)) as engine:
            wait_until(lambda: engine.task_counts_by_state() == {"sleeping": 1})

    with running(quoted(manual, "python shop.py"), folder) as worker:
        why, replay, answer = manual.blocks(README, "sh")[-1].text.splitlines()
        assert "Ship o1?" in on_a_terminal(why, folder)
        assert "1 task" in on_a_terminal(replay, folder)
        on_a_terminal(answer, folder)
        with closing(DurableEngine(folder / "shop.db", create=False)) as engine:
            wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
            press_ctrl_c(worker)
            assert engine.check() == ()
    assert printed().splitlines() == [quoted(manual, "reserving o1"), quoted(manual, "shipping parcel-o1")]


@pytest.mark.parametrize(("step", "attempts"), [("ship", 5), (Step("ship", attempts=1), 1)])
def test_a_failing_step_raises_step_failed_with_its_cause(step, attempts, tmp_path):
    app, calls, causes = Dura(tmp_path / "shop.db"), [], []

    def ship():
        calls.append("ship")
        raise ConnectionError

    @app.task
    def order(ctx: Context):
        try:
            ctx.step(step, ship)
        except StepFailed as error:
            causes.append(type(error.__cause__))

    with Sandbox() as sandbox:
        order.spawn()
        sandbox.advance(days=1)
    assert len(calls) == attempts
    assert causes == [ConnectionError]
