"""The verdict and `dura why` count and quote only what they know, and their advice works."""

from contextlib import closing

import pytest

from dura import ActionRefused, Context, GiveUp
from dura.filters import parse
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems
from dura.monitor.task.explain import advice, is_plain
from dura.records import TaskQuery, Want
from monitor.lists import sites
from monitor.lists.sites import Site

pytestmark = pytest.mark.server

site = sites.site


def test_failed_undos_are_counted(site):
    for _ in range(3):
        task = site.engine.spawn_task(name="refund", params=None, max_attempts=1)
        site.engine.claim_task(worker_id="worker")
        site.engine.fail_run(run_id=task.run_id, reason={"type": "UndoFailed", "message": "no refund"})
    [problem] = site.problems()
    assert plain(problem.text) == "refund could not undo the finished steps of 3 tasks: UndoFailed: no refund"


def test_a_failed_undo_ends_with_its_error_and_only_commands_name_a_flag(site):
    def refund() -> None:
        raise GiveUp("closed")

    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        raise GiveUp("sold out")

    order.spawn()
    site.work()
    [printed] = site.problems()
    [watched] = problems(site.monitor.snapshot(Want(open_failures=True)), site.clock(), watched=True)
    assert watched.sentence.endswith("step 'refund' failed: GiveUp: closed")
    advice = "requeue it to run the remaining undo steps; if no undo step has run yet, you"
    assert f"{advice} can instead resume the task with `dura requeue --no-undo`" in printed.advice
    assert f"{advice} can instead resume the task in the requeue dialog" in watched.advice


@pytest.fixture
def narrowed(site, engine, path, clock):
    """Of five orders that wait for events, the first is woken after a deploy that it does not fit."""

    @site.app.task(name="order")
    def before(ctx: Context, number: int, note: str | None) -> None:
        ctx.wait_for_event(f"paid:{number}")

    orders = [before.spawn(number, "gift" if number else None).task_id for number in range(5)]
    site.work()
    with closing(Site(engine, path, clock)) as new:

        @new.app.task(name="order")
        def after(ctx: Context, number: int, note: str) -> None:
            ctx.wait_for_event(f"paid:{number}")

        new.app.emit("paid:0")
        for _ in range(5):
            clock.advance(40)
            new.work()
        yield new, orders


def test_a_task_that_does_not_fit_is_counted_and_listed_alone(narrowed):
    site, orders = narrowed
    [problem] = site.problems()
    assert (problem.kind, problem.severity, problem.tasks) == ("cannot_run", "critical", 1)
    listed = site.monitor.snapshot(Want(tasks=TaskQuery(where=parse(problem.filter)))).tasks
    assert [task.task_id for task in listed.tasks] == orders[:1]


def test_a_due_task_is_not_said_to_be_unfit_because_another_one_is(narrowed):
    site, orders = narrowed
    site.app.emit("paid:1")
    site.clock.advance(2)
    assert [site.page(each).why[-1].cause for each in orders[:3]] == ["cannot_run", "ready", "event"]


@pytest.fixture
def account(site):
    @site.app.task(name="account")
    def account(ctx: Context) -> None:
        ctx.receive("next", topic="commands")

    handle = account.spawn()
    site.work()
    return handle


def test_a_wait_for_a_message_names_the_topic_to_send_on_and_what_is_unread(site, account):
    assert "--topic commands" in advice(site.page(account.task_id).why[-1])
    account.send(1, topic="command")
    assert (
        site.why(account.task_id)
        == "account waits for a message on commands; it has 1 unread message on command"
    )
    assert not is_plain(site.page(account.task_id).why)


def test_nobody_is_advised_to_send_to_a_full_mailbox(site, account, monkeypatch):
    monkeypatch.setattr("dura.store.waits.messages.MAX_UNREAD_MESSAGES", 2)
    monkeypatch.setattr("dura.monitor.task.explain.MAX_UNREAD_MESSAGES", 2)
    for topic in ("a", "b"):
        account.send(1, topic=topic)
    with pytest.raises(ActionRefused, match="dura why"):
        account.send(1, topic="commands")
    assert site.why(account.task_id).endswith("; it has 2 unread messages on a, b")
    assert advice(site.page(account.task_id).why[-1]).startswith("its mailbox is full")
