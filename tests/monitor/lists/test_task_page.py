"""A task's page says what has happened to the task, when, and no more than the store knows."""

from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import timedelta

import pytest

from dura import AsyncContext, Context, GiveUp, RetryStrategy, Step, process_task
from dura.cli import main as dura
from dura.monitor.format.cells import plain
from dura.monitor.format.format_values import at
from dura.monitor.format.table import CellContext
from dura.monitor.task.error import error_lines
from dura.monitor.task.explain import predicate, task_advice
from dura.monitor.task.header import summary, why_lines
from dura.monitor.task.printed_waterfall import FACTS
from dura.records import Cause, StackFrame, StepInProgress, Want
from monitor.lists import sites
from support.processes.waiting import wait_until
from support.scenarios.stalled import throw

pytestmark = pytest.mark.server

site = sites.site


def read(site, task):
    return site.monitor.snapshot(Want(task_id=task.task_id)).task


def lines(site, task):
    """The columns STEP, OUTCOME and AT."""
    snapshot = site.monitor.snapshot(Want(task_id=task.task_id))
    rows = (FACTS.cells(fact, CellContext(snapshot)) for fact in FACTS.records(snapshot))
    return [(plain(label).strip(), plain(value), plain(time)) for label, value, _, time in rows]


def labels(site, task):
    return [line[0] for line in lines(site, task)]


def place_of_error(site, task):
    return plain(error_lines(read(site, task), site.clock())[-1])


def later(site):
    site.clock.advance(10)
    return at(site.clock(), site.clock())


@pytest.mark.parametrize("is_async", [False, True])
def test_undo_steps_are_named_and_kept_apart_from_the_steps(site, is_async):
    def order(ctx: Context) -> None:
        ctx.step("reserve", str)
        ctx.step("charge", str)
        ctx.on_failure("refund", str)
        raise GiveUp("refused")

    async def async_order(ctx: AsyncContext) -> None:
        await ctx.step("reserve", str)
        await ctx.step("charge", str)
        ctx.on_failure("refund", str)
        raise GiveUp("refused")

    task = site.app.task(name="order")(async_order if is_async else order).spawn()
    with site.app.workers():
        wait_until(lambda: site.engine.get_task(task.task_id).state == "failed")
    assert [each for each in labels(site, task) if "✓" in each] == ["✓ reserve", "✓ charge", "✓ refund undo"]
    assert "the undo step refund ran" in place_of_error(site, task)
    assert "steps 2" in plain(summary(read(site, task), site.clock())[1])


def test_an_undo_step_that_has_failed_does_not_change_the_count_of_steps(site):
    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.step("charge", str)
        ctx.on_failure(Step("refund", attempts=1), lambda: throw(OSError("down")))
        raise GiveUp("refused")

    task = order.spawn()
    site.work()
    assert labels(site, task)[:2] == ["✓ charge", "✗ refund undo"]
    assert "steps 1" in plain(summary(read(site, task), site.clock())[1])


def test_a_wait_for_children_that_have_failed_is_not_ticked(site):
    child = site.app.task(name="part")(lambda number: throw(GiveUp(str(number))))

    @site.app.task(name="whole")
    def whole(ctx: Context) -> None:
        ctx.map("parts", child, [1])

    task = whole.spawn()
    site.work()
    assert labels(site, task)[0] == "✗ parts"


def test_a_cancelled_task_lists_the_undo_steps_that_are_still_to_run(site):
    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.on_failure("unreserve", str)
        ctx.on_failure("refund", str)
        ctx.wait_for_event("packed")

    task = order.spawn()
    site.work()
    assert not any("undo" in label for label in labels(site, task))
    site.engine.cancel_task(task.task_id, actor="ann")
    assert labels(site, task)[-2:] == ["· refund undo", "· unreserve undo"]
    site.work()
    assert [each for each in labels(site, task) if "undo" in each] == ["✓ refund undo", "✓ unreserve undo"]


@pytest.mark.parametrize(("is_irreversible", "named"), [(False, ("refund", "restock")), (True, ())])
def test_a_task_that_asks_names_its_undo_steps_only_if_all_will_run(site, is_irreversible, named):
    @site.app.task(name="order", attempts=1)
    def order(ctx: Context) -> None:
        ctx.on_failure("restock", str)
        ctx.step(Step("ship", irreversible=is_irreversible), str)
        ctx.on_failure("refund", str)
        raise KeyError("postcode")

    task = order.spawn()
    site.work()
    detail = read(site, task)
    assert (detail.undo_question is not None, detail.undo_if_chosen) == (True, named)
    site.engine.answer_question(task_id=task.task_id, answer="fail")
    site.work()
    ran = tuple(step.name for step in read(site, task).checkpoints if step.name in ("refund", "restock"))
    assert ran == (named or ("refund",))


def test_wakes_and_a_refusal_are_listed_with_the_times_at_which_they_happened(site):
    errors = [OSError("down"), OSError("down")]
    pause = RetryStrategy(kind="fixed", base_seconds=600)

    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.step(Step("charge", attempts=5, retry=pause), lambda: errors and throw(errors.pop()))
        if not ctx.ask("review", "Ship it?"):
            raise GiveUp("refused")

    task, times = order.spawn(), [later(site)]
    site.work()
    for actor in ("ann", "bob"):
        times.append(later(site))
        site.engine.wake_task(task.task_id, actor=actor)
        site.work()
    assert lines(site, task)[1:7] == [
        ("✗ attempt 1", "OSError: down", times[0]),
        ("◆ woken", "by ann", times[1]),
        ("✗ attempt 2", "the same error", times[1]),
        ("◆ woken", "by bob", times[2]),
        ("✓ attempt 3", "", times[2]),
        ("? review", "asks Ship it?", times[2]),
    ]
    end = later(site)
    site.engine.answer_question(task_id=task.task_id, answer=False, actor="eve")
    site.work()
    assert ("✓ review", "no by eve", end) in lines(site, task)
    assert ("✗ attempt 1", "GiveUp: refused", end) in lines(site, task)


def test_an_action_on_many_tasks_is_listed_for_those_that_it_changed(site):
    *chosen, other = (site.engine.spawn_task(name="mail", params=None) for _ in range(3))
    why = f'as "{other.task_id}", password=hunter2'
    ids = [task.task_id for task in chosen]
    assert dura(["cancel", str(site.engine.db_path), *ids, "--yes", "--reason", why]) == 0
    for task in chosen:
        [action] = read(site, task).actions
        assert (action.action, action.reason) == ("cancel", why.replace("hunter2", "[hidden]"))
    assert read(site, other).actions == ()


@pytest.mark.parametrize("steps", [None, ["fetch", "load"]])
def test_an_error_that_names_no_step_is_placed_neither_in_a_step_nor_before_one(site, steps):
    engine = site.engine

    def handler(_, task):
        if steps:
            engine.checkpoint(task_id=task.task_id, step_name="fetch", fn=str)
        raise OSError("between")

    task = engine.spawn_task(name="import", params=None, steps=steps, max_attempts=1)
    process_task(engine, handlers={"import": handler}, task=engine.claim_task(worker_id="worker"))
    place = place_of_error(site, task)
    assert "before step load finished" in place if steps else "step" not in place


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_result_by_hand_is_advised_only_if_the_engine_takes_it(site, is_caught):
    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        with suppress(Exception) if is_caught else nullcontext():
            ctx.step(Step("greet", attempts=1), lambda: throw(OSError("down")))
        ctx.step("charge", str)
        raise GiveUp("refused")

    task, path = order.spawn(), str(site.engine.db_path)
    site.work()
    is_advised = "set-result" in task_advice(read(site, task), path)
    is_taken = dura(["set-result", path, task.task_id, "greet", "--value", "1"]) == 0
    assert is_advised == is_taken != is_caught


def started(site, after=0):
    task = site.engine.spawn_task(name="import", params=None)
    site.clock.advance(after)
    site.engine.claim_task(worker_id="worker")
    return read(site, task)


def moments(site):
    return [site.clock() + timedelta(seconds=quarter / 4) for quarter in range(1000)]


@pytest.mark.parametrize(("waited", "is_shown"), [(0.5, False), (20, True)])
def test_the_time_of_enqueueing_does_not_come_and_go(site, waited, is_shown):
    detail = started(site, after=waited)
    assert {"enqueued" in plain(summary(detail, now)[2]) for now in moments(site)} == {is_shown}


def test_the_time_without_progress_does_not_come_and_go(site):
    step = StepInProgress(step_name="ask", since=site.clock())
    reason = replace(started(site, after=0.5).why[0], step=step, since=site.clock())
    assert not any("without progress" in plain(predicate(reason, now)) for now in moments(site))


def test_the_end_of_a_task_follows_its_start(site):
    task = site.engine.spawn_task(name="import", params=None, idempotency_key="k")
    handlers = {"import": lambda *_: later(site)}
    process_task(site.engine, handlers=handlers, task=site.engine.claim_task(worker_id="worker"))
    _, progress, times = map(plain, summary(read(site, task), site.clock()))
    assert (progress, times) == ("attempt 1   key k", "started 10s ago   ended 0s ago   took 10s")


def test_a_task_that_waits_for_its_retry_has_the_limit_of_its_definition(site):
    task = site.app.task(name="ping", attempts=2)(lambda: throw(OSError("away"))).spawn()
    with site.app.workers():
        wait_until(lambda: read(site, task).task.activity.attempt)
    assert "attempt 2 of 2 " in plain(summary(read(site, task), site.clock())[1])


@pytest.mark.parametrize("cause", [Cause.RUNNING, Cause.HUNG])
def test_only_a_step_that_hangs_gets_a_sentence_besides_its_line(site, cause):
    detail = started(site)
    stack = (StackFrame(path="shop.py", line=3, function="ask", code="model()", own=True),)
    step = StepInProgress(step_name="ask", since=site.clock(), stack=stack)
    reason = replace(detail.why[0], cause=cause, step=step, stack=stack)
    detail = replace(detail, in_progress=(step,), why=(reason,))
    lines = [plain(line) for line in why_lines(detail, site.clock(), "db")]
    assert "  at shop.py:3, model()" in lines
    assert any("in step ask" in line for line in lines) == (cause is Cause.HUNG)
