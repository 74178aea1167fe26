"""The answer `again` has the warnings of a requeue, and advice that works for a task that asks."""

import re
import shlex

import pytest

from dura import Context, TaskFailed
from dura.testing import check_deploy
from support.scenarios.asking_orders import Orders


@pytest.fixture
def orders(path, store):
    return Orders(path, store)


def parent_of(orders, child, join, **options):
    """Run a paid task that calls `join` with a child which meets an outage, and return its id."""

    @orders.app.task(name="parent", ask_before_undo=True, **options)
    def parent(ctx: Context, number: int) -> None:
        ctx.on_failure("give back", orders.ledger.update, ["give back"])
        join(ctx, orders.tasks[child])

    orders.tasks["parent"] = parent
    return orders.run(1, OSError("503"), "parent")[0]


def wait(ctx, child):
    child.spawn(1).result()


def pay_back(ctx, child):
    try:
        wait(ctx, child)
    except TaskFailed:
        ctx.step("pay back", int)
        raise
    ctx.step("mail", int)


def count_failures(ctx, child):
    if ctx.try_map("parts", child, [1, 2]).failures:
        raise RuntimeError


def forget_the_cause(ctx, child):
    try:
        wait(ctx, child)
    except TaskFailed:
        ctx.step("alert", int)
    raise RuntimeError


@pytest.mark.parametrize("by_filter", [False, True])
def test_the_warnings_are_shown_before_and_with_the_answer(dura, orders, path, by_filter):
    task_id = parent_of(orders, "hasty", pay_back)
    shown, report = dura("answer", path, task_id), check_deploy(orders.app, store=path)
    done = dura("answer", path, "--filter=step:dura.undo" if by_filter else task_id, "again", "--allow=*")
    assert "the task has called 'pay back' after a failure" in shown.out
    assert report.findings == ()
    for text in (shown.out, " ".join(report.again_warnings), done.err):
        assert "although step 'pay back' already ran after its failure" in text
        assert "again, with new idempotency keys" in text
    orders.drain()
    assert (done.code, orders.ledger) == (0, {"charge": 2, "refund": 1, "ship": 1})


def test_the_answer_fail_has_no_warning(dura, orders, path):
    done = dura("answer", path, parent_of(orders, "hasty", pay_back), "fail")
    assert (done.code, done.err) == (0, "")


@pytest.mark.parametrize("join", [count_failures, forget_the_cause])
def test_the_advice_retries_a_child_that_again_leaves_failed(dura, orders, path, join):
    task_id = parent_of(orders, "hasty", join)
    for line in re.findall(r"`dura ([^`]+)`", dura("answer", path, task_id, "again").err):
        orders.drain()
        command, _, *rest = shlex.split(line)
        assert dura(command, path, *rest, "--allow=*").code == 0
    orders.drain()
    assert (orders.ledger["ship"] > 0, orders.ledger["give back"]) == (True, 0)
