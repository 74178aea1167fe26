"""How the commands show the kinds of outcomes, steps that wait for another attempt, and unfinished undo steps."""

import json
import re

import pytest

from cli.program.shop import Command
from dura import Context, DurableEngine, GiveUp, Monitor, RetryAfter, Step
from dura.base.clock import system_clock
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import TaskDetail, Want
from dura_tui.follow_task import happenings
from support.scenarios import stalled
from support.stores.clocks import ManualClock


@pytest.fixture(autouse=True)
def present(clock: ManualClock) -> None:
    """The commands read the real clock."""
    clock.moment = system_clock()


def detail_of(engine: DurableEngine, task_id: str) -> TaskDetail:
    with Monitor(engine.db_path, clock=engine.now) as monitor:
        detail = monitor.snapshot(Want(task_id=task_id)).task
    assert detail is not None
    return detail


def test_results_that_look_like_outcomes_of_the_engine_are_shown_as_they_are(
    dura: Command, engine: DurableEngine
) -> None:
    results = {
        "report": {"dura.failed": {"type": "A", "message": "b", "attempts": 1}},
        "survey": {"answer": 1, "by": "ann", "at": "", "question": "Why?"},
        "batch": {"dura.group": {"step": "batch", "size": 2}},
        "result of batch": {"failed": ["bob"]},
    }

    def mimic(ctx: Context) -> None:
        for name in results:
            ctx.step(name, results.get, name)

    task_id, _ = stalled.begin(engine, mimic)
    engine.emit_event(event_name="surveyed", payload=results["survey"])
    page = dura("task", engine.db_path, task_id).out
    for name, result in results.items():
        assert re.search(f"✓ {name} +{re.escape(json.dumps(result)[:12])}", page)
    assert "surveyed" in dura("events", engine.db_path).out


def test_retry_after_is_a_wait_with_its_step_and_its_reason(dura: Command, engine: DurableEngine) -> None:
    task_id = stalled.throttled(engine)
    for command, *more in (
        ["status"],
        ["tasks"],
        ["tasks", "--filter=step:fetch"],
        ["sleeping"],
        ["task", task_id],
    ):
        out = dura(command, engine.db_path, *more).out
        assert "RetryAfter: slow down" in out
        assert "step fetch" in out
        assert "after a failure" not in out
        assert "hunter2" not in out + dura(command, engine.db_path, *more, "--json").out
    *_, latest = happenings(detail_of(engine, task_id), engine.now())
    assert re.search("RetryAfter: slow down.*; step fetch", plain(latest.pieces))


def test_many_tasks_that_wait_in_one_step_have_a_line_in_the_verdict(engine: DurableEngine) -> None:
    for _ in range(10):
        stalled.throttled(engine)
    with Monitor(engine.db_path, clock=engine.now) as monitor:
        [problem] = problems(monitor.snapshot(with_verdict(Want())), engine.now())
    assert plain(problem.text).startswith(
        "sync_contacts has 10 tasks that wait to retry step fetch, for example after RetryAfter"
    )


@pytest.mark.parametrize("step", [Step("fetch"), Step("load", was="fetch")], ids=["plain", "renamed"])
def test_a_step_is_shown_with_its_attempts_until_it_has_finished(
    dura: Command, engine: DurableEngine, clock: ManualClock, step: Step
) -> None:
    between, errors = [RetryAfter(5, "not yet")], [RetryAfter(5, "busy"), OSError("down")]

    def sync(ctx: Context) -> None:
        if between:
            raise between.pop()
        ctx.step(step, lambda: stalled.throw(errors.pop()) if errors else None)
        ctx.wait_for_event("go")

    task_id, app = stalled.begin(engine, sync)
    for expected, begins_with_error in (
        ([("", 0, 1)], False),
        ([("fetch", 1, 0)], True),
        ([("fetch", 1, 1)], False),
        ([], False),
    ):
        assert [
            (each.step_name, each.failures, each.pauses) for each in detail_of(engine, task_id).retries
        ] == expected
        assert ("✗ OSError" in dura("task", engine.db_path, task_id).out) == begins_with_error
        clock.advance(10)
        stalled.work(engine, app)


def test_a_task_that_undoes_its_steps_waits_only_for_undo_steps(engine: DurableEngine) -> None:
    def order(ctx: Context) -> None:
        ctx.step("charge", int)
        ctx.on_failure("refund", stalled.throw, RetryAfter(60))
        ctx.step("ship", stalled.throw, RetryAfter(30))

    task_id, app = stalled.begin(engine, order)
    engine.cancel_task(task_id)
    stalled.work(engine, app)
    assert [each.step_name for each in detail_of(engine, task_id).retries] == ["refund"]


def test_only_steps_count_as_finished_and_each_failure_is_shown(
    dura: Command, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = stalled.branching(engine, clock.advance)
    page = dura("task", engine.db_path, task_id).out
    for line in (
        "○ mail [0-9a-f]{8} +ready",
        "asyncio timer fired",
        "offer +cancelled",
        r"flight +attempt 2 of 5 +in .*\n +✗ attempt 1 +OSError: no seats",
        r"hotel +attempt 2 of 5 +in .*\n +✗ attempt 1 +OSError: no rooms",
    ):
        assert re.search(line, page), page
    found = dura("task", engine.db_path, task_id, "--json").json
    assert [step["kind"] for step in found["checkpoints"]] == ["step_spawn", None, "timer", "cancelled"]
    assert found["task"]["steps_done"] == 1
    with Monitor(engine.db_path) as monitor:
        assert [step.name for step in monitor.snapshot(Want(finished_steps=(task_id,))).finished_steps] == [
            "plan"
        ]


def test_the_name_of_a_question_hides_its_answer(dura: Command, engine: DurableEngine) -> None:
    def log_in(ctx: Context) -> None:
        ctx.ask("password", "What is it?", str)

    task_id, app = stalled.begin(engine, log_in)
    app.answer(task_id, "hunter2")
    stalled.work(engine, app)
    assert '"[hidden]" by' in dura("task", engine.db_path, task_id).out


def test_requeue_says_that_it_does_not_wait_for_an_abandoned_step(
    dura: Command, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = stalled.abandoned(engine, clock.advance)
    assert detail_of(engine, task_id).task.steps_done == 1
    assert re.search("ship +may still be running on far:1", dura("task", engine.db_path, task_id).out)
    assert (
        "run the undo steps without waiting for step 'ship'" in dura("requeue", engine.db_path, task_id).out
    )


def test_requeue_names_the_new_step_that_it_runs(dura: Command, engine: DurableEngine) -> None:
    assert (
        "run the new step 'weigh', and then the remaining undo steps"
        in dura("requeue", engine.db_path, stalled.needy(engine)).out
    )


def test_requeue_says_that_a_failed_undo_goes_on(dura: Command, engine: DurableEngine) -> None:
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", stalled.throw, GiveUp("closed"))
        ctx.step("ship", stalled.throw, GiveUp("lost"))

    task_id, _ = stalled.begin(engine, order)
    assert "run the remaining undo steps" in dura("requeue", engine.db_path, task_id).out
