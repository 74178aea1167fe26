"""Steps in doubt and held-up undo steps are warnings, and `needs:repair` lists what needs an operator."""

import json
import re
import shlex
from contextlib import suppress

import pytest

from cli.program.shop import run_command
from dura import Context, GiveUp, RetryStrategy, Step, TaskFailed
from dura.filters import parse
from dura.monitor.problems.collect import QUESTIONS, alarms, problems, with_verdict
from dura.records import Condition, Want
from support.stores.pools import seen

LONG_PAUSE = RetryStrategy(kind="fixed", base_seconds=3600)


def time_out() -> None:
    raise TimeoutError("no reply")


def warnings(app, kind):
    snapshot = seen(app.engine, with_verdict(Want()))
    return [each for each in alarms(problems(snapshot, snapshot.taken_at)) if each.kind == kind]


@pytest.fixture
def follow(app, capsys):
    """Runs the last command of some advice, with further words, and returns its output."""

    def run(advice, *words):
        name, _, *rest = shlex.split(re.findall("`dura ([^`]+)`", advice)[-1])
        done = run_command(capsys, name, app.engine.db_path, *rest, *words)
        assert done.code == 0
        return done.out

    return run


def test_a_step_in_doubt_warns_behind_many_routine_questions_until_it_is_answered(app, sandbox, follow):
    @app.task
    def approval(ctx: Context) -> None:
        ctx.ask("approve", "Ship this order?", details={"doubted_call": "by the customer"}, timeout="1d")

    @app.task
    def payout(ctx: Context) -> None:
        ctx.step(Step("transfer", once=True), time_out)

    for _ in range(QUESTIONS + 1):
        approval.spawn()
    sandbox.drain()
    assert warnings(app, "questions") == []

    handle = payout.spawn()
    sandbox.drain()
    [warning] = warnings(app, "questions")
    assert (warning.task_id, warning.tasks, "'transfer'" in warning.sentence) == (handle.task_id, 1, True)
    follow(warning.advice, "fail")
    assert warnings(app, "questions") == []


def test_a_refund_that_has_waited_a_minute_warns_and_names_the_descendant(app, sandbox, follow):
    done = []

    @app.task
    def receipt(ctx: Context) -> None:
        ctx.step(Step("mail", retry=LONG_PAUSE), time_out)

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ctx.sleep("pack", 600)
        receipt.spawn()
        raise GiveUp("sold out")

    order.spawn()
    sandbox.advance(seconds=600 + 59)
    assert warnings(app, "stuck") == []

    sandbox.advance(seconds=2)
    [warning], [child] = warnings(app, "stuck"), app.find(name="receipt")
    assert (done, warning.label) == ([], "order")
    assert f"child task receipt {child.task_id[-8:]}" in warning.sentence
    assert "waiting for child task receipt" in follow(warning.advice)
    app.engine.cancel_task(child.task_id)
    sandbox.drain()
    assert (done, warnings(app, "stuck")) == (["refund"], [])


def test_one_filter_lists_every_task_that_needs_repair(app, sandbox, capsys):
    @app.task(attempts=1)
    def job(ctx: Context, case: str) -> None:
        if case == "decision":
            ctx.on_failure("refund", print)
        if case == "parent":
            with suppress(TaskFailed):
                job.spawn("tolerated").result()
        elif case == "routine":
            ctx.ask("approve", "Ship this order?")
        else:
            attempts = 2 if case == "retry" else 1
            step = (
                Step("pay", once=True)
                if case == "doubt"
                else Step("pay", attempts=attempts, retry=LONG_PAUSE)
            )
            ctx.step(step, time_out)

    cases = ("failure", "decision", "doubt", "acknowledged", "parent", "routine", "retry")
    ids = {case: job.spawn(case).task_id for case in cases}
    ids["code"] = app.engine.spawn_task(name="job", params={"unknown": 1}).task_id
    sandbox.advance(seconds=10)
    assert run_command(capsys, "acknowledge", app.engine.db_path, ids["acknowledged"]).code == 0

    def listed(line):
        found = run_command(capsys, "tasks", app.engine.db_path, f"--filter={line}", "--json")
        return {each["task_id"] for each in json.loads(found.out)["tasks"]}

    broken = {ids[case] for case in ("failure", "decision", "doubt", "code")}
    assert listed("needs:repair") == broken
    assert listed("-needs:repair") == listed("name:job") - broken


def test_a_key_that_begins_with_needs_is_free_text():
    assert parse("needs:17") == (Condition(field="text", values=("needs:17",)),)
