"""A requeue retries one task that pauses before a retry, and its refusals name the command that works."""

import re
import shlex

import pytest

from cli.program.shop import run_command
from dura import Context, RetryAfter, RetryStrategy, Step

PAUSE = RetryStrategy(kind="fixed", base_seconds=600)


@pytest.fixture
def dura(app, capsys):
    return lambda name, *words: run_command(capsys, name, app.engine.db_path, *words)


@pytest.fixture
def calls():
    return []


@pytest.fixture(params=["step", "job"])
def failing(request, app, calls):
    """A task with three attempts, which raises RetryAfter or an ordinary error."""

    def charge(is_told_to_wait: bool) -> None:
        calls.append("charge")
        raise RetryAfter(600) if is_told_to_wait else ConnectionError("503")

    def order(ctx: Context, is_told_to_wait: bool) -> None:
        ctx.step("reserve", calls.append, "reserve")
        ctx.step(Step("charge", attempts=3, retry=PAUSE), charge, is_told_to_wait)

    return app.task(order) if request.param == "step" else app.task(attempts=3, retry=PAUSE)(charge)


def advised(text):
    name, path, *words = shlex.split(re.findall("`dura ([^`]+)`", text)[0])
    assert path != "PATH"
    return [name, *words]


def test_a_requeue_retries_at_once_and_renews_the_attempts(sandbox, dura, failing, calls):
    handle = failing.spawn(False)
    sandbox.advance(minutes=15)
    assert (calls.count("charge"), dura("requeue", handle.task_id).code) == (2, 0)
    sandbox.drain()
    assert (calls.count("charge"), handle.status()) == (3, "sleeping")
    sandbox.advance(hours=2)
    assert (calls.count("charge"), calls.count("reserve") <= 1, handle.status()) == (5, True, "failed")
    assert dura("check").code == 0


def test_only_the_requeue_of_one_task_overrides_a_retry_after(sandbox, dura, failing, calls):
    ids = [failing.spawn(True).task_id for _ in range(2)]
    sandbox.drain()
    refused = dura("requeue", *ids)
    assert (refused.code, dura("requeue", "--filter", "name:*").code) == (1, 1)
    assert dura("requeue", ids[0], "--from-scratch").code == 1
    sandbox.drain()
    assert calls.count("charge") == 2

    assert dura(*advised(refused.err)).code == 0
    sandbox.drain()
    assert calls.count("charge") == 3


@pytest.mark.parametrize(
    ("case", "command"),
    [("doubt", "answer"), ("delay", "wake"), ("code", "wake"), ("sleep", "why"), ("completed", "rerun")],
)
def test_a_refusal_names_the_command_that_works(app, sandbox, dura, case, command):
    @app.task
    def order(ctx: Context, case: str) -> None:
        if case == "doubt":
            ctx.step(Step("charge", once=True), lambda: 1 / 0)
        if case == "sleep":
            ctx.sleep("rest", 600)

    if case == "code":
        task_id = app.engine.spawn_task(name="order", params={"unknown": 1}).task_id
    else:
        task_id = order.options(delay=600 if case == "delay" else None).spawn(case).task_id
    sandbox.drain()
    refused = dura("requeue", task_id)
    assert (refused.code, advised(refused.err)) == (1, [command, task_id])
    assert task_id[-8:] in dura(command, task_id).out or command == "answer"
