"""The advice in a message works if a user follows it word for word, and advice to look changes nothing."""

import asyncio
import os
import re
import shlex
import subprocess
import sys

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, Step, TaskFailed
from support.processes import forked


@pytest.fixture
def app(sandbox):
    sandbox.add(app := Dura("shop.db"))
    return app


@pytest.mark.parametrize("asks", [False, True])
def test_the_command_that_a_refused_result_recommends_only_shows_the_task(dura, sandbox, app, asks):
    effects = []

    def ship():
        raise GiveUp("no stock") if not asks else OSError("no reply")

    @app.task(ask_before_undo=asks)
    def order(ctx: Context):
        ctx.step("charge", effects.append, "charge")
        ctx.on_failure("refund", effects.append, "refund")
        ctx.step(Step("ship", attempts=1), ship)

    task_id, store = order.spawn().task_id, app.engine.db_path
    sandbox.drain()
    if asks:
        assert dura("answer", store, task_id, "fail").code == 0
    refusal = " ".join(dura("set-result", store, task_id, "ship", "--value", "null").err.split())
    assert "has started to run" in refusal
    sandbox.drain()
    [command] = re.findall(r"`dura ([a-z-]+)` shows", refusal)
    shown = dura(command, store, task_id).out
    sandbox.drain()
    assert effects == ["charge", "refund"]
    assert all(step in shown for step in ("charge", "ship", "refund"))


def test_the_advice_for_a_name_with_a_dash_keeps_the_order_of_the_arguments(dura, app):
    app.engine.set_state(namespace="-x", key="key", value="found")
    store = app.engine.db_path
    advice = " ".join(dura("state", store, "-x", "key", "--json").err.split())
    assert "the options first, then `--`, and then the other arguments in the same order" in advice
    assert "found" in dura("state", "--json", "--", store, "-x", "key").out


def test_the_error_for_several_questions_names_the_parameter_of_each_call(sandbox, app):
    @app.task
    async def job(ctx: AsyncContext) -> tuple[bool, bool]:
        return await asyncio.gather(ctx.ask("legal", "Legal?"), ctx.ask("finance", "Finance?"))

    handle = job.spawn()
    sandbox.drain()
    with pytest.raises(InvalidValue) as refusal:
        app.engine.answer_question(task_id=handle.task_id, answer=True)
    parameter = {call: name for name, call in re.findall(r"`(\w+)=` in `([\w.]+)`", str(refusal.value))}
    app.engine.answer_question(
        task_id=handle.task_id, answer=True, **{parameter["engine.answer_question"]: "legal"}
    )
    app.answer(handle, False, **{parameter["app.answer"]: "finance"})
    assert handle.result() == (True, False)


def test_the_advice_for_a_repeated_step_name_works_for_numbers(app):
    @app.task
    def double(ctx: Context, context: str) -> list[int]:
        return [eval(context, {"ctx": ctx, "item": item}).step("double", int, 2 * item) for item in (1, 2)]

    with pytest.raises(TaskFailed) as failure:
        double.spawn("ctx").result()
    [advised] = re.findall(r"or use (ctx\.scope\(\S+\))", str(failure.value))
    assert double.spawn(advised).result() == [2, 4]


def test_a_finished_irreversible_step_is_not_called_unfinished(dura, sandbox, app, caplog):
    @app.task(name="order")
    def order(ctx: Context):
        ctx.step(Step("ship", irreversible=True), int)
        ctx.wait_for_event("delivered")

    task_id = order.spawn().task_id
    sandbox.drain()
    app.engine.cancel_task(task_id=task_id)
    sandbox.drain()
    assert (
        f"in task {task_id}, 'ship' has had an irreversible effect, but the task was left unfinished, "
        "and cannot be undone"
    ) in caplog.text
    page = " ".join(dura("task", app.engine.db_path, task_id).out.split())
    assert "ship took effect, but the task was left unfinished" in page


def run_worker_in(folder, file, **variables):
    command = [sys.executable, "-m", "dura", "worker", file]
    environment = os.environ | variables
    return forked.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize("neighbour", ["db.py", "db/__init__.py"])
def test_the_advice_for_a_file_in_a_subfolder_lets_it_import_its_neighbour(tmp_path, neighbour):
    folder = tmp_path / "back end"
    (folder / neighbour).parent.mkdir(parents=True)
    (folder / neighbour).write_text("")
    (folder / "jobs.py").write_text("import db\nraise SystemExit(42)\n")
    refused = run_worker_in(tmp_path, "back end/jobs.py")
    assert refused.returncode == 2
    [value] = shlex.split(refused.stderr.rpartition("PYTHONPATH=")[2], posix=os.name == "posix")
    # Python reads PYTHONPATH only when it starts, so a fork would not do.
    followed = subprocess.run(
        [sys.executable, "-m", "dura", "worker", "back end/jobs.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": value.strip("\"'")},
        capture_output=True,
        timeout=60,
        check=False,
    )
    assert followed.returncode == 42


@pytest.mark.parametrize("file", ["jobs.py", "missing_library.py"])
def test_a_missing_library_is_not_taken_for_a_neighbour(tmp_path, file):
    (tmp_path / "backend").mkdir()
    (tmp_path / "backend" / file).write_text("import missing_library\n")
    refused = run_worker_in(tmp_path, f"backend/{file}")
    assert refused.stderr.endswith("cannot be imported; its error is above\n")
