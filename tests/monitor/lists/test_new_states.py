"""How lists, the page and `why` show replaced children, attempts, and the waits for code, a family or a child."""

import re

import pytest

from dura import Context, Step
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext
from dura.monitor.lists.tasks.tasks import tasks_with
from dura.monitor.task.explain import task_sentence
from dura.monitor.task.relatives import family_progress
from dura.records import TaskQuery, Want
from monitor.lists import sites

site = sites.site


def row_of(site, task_id):
    snapshot = site.monitor.snapshot(Want(tasks=TaskQuery()))
    [task] = [each for each in snapshot.tasks.tasks if each.task_id == task_id]
    return " | ".join(map(plain, tasks_with().cells(task, CellContext(snapshot))))


def why(site, task_id):
    return plain(task_sentence(site.page(task_id), site.clock()))


def test_replaced_children_are_marked_and_count_as_no_failures(site):
    is_down = [True]

    def deliver():
        if is_down:
            raise OSError("no service")

    @site.app.task(name="reward", attempts=1, ask_before_undo=False)
    def reward(ctx: Context, number: int) -> None:
        ctx.step("buy", str, number)
        ctx.on_failure("void", str, number)
        ctx.step(Step("deliver", attempts=1), deliver)

    @site.app.task(name="challenge", attempts=1)
    def challenge(ctx: Context) -> None:
        ctx.map("rewards", reward, [1, 2, 3])

    parent = site.spawn("challenge")
    for _ in range(5):
        site.work()
        site.clock.advance(3600)
    old = [each.task.task_id for each in site.page(parent).family.tree]
    is_down.clear()
    site.engine.requeue_children(parent, allow="buy")
    site.engine.requeue_task(parent)
    site.work()
    family = site.page(parent).family
    assert (family.completed, family.failed, family.cancelled, family.replaced) == (3, 0, 0, 3)
    assert plain(family_progress(family)).endswith("3 of 3 children ended  3 replaced")
    assert "→ 3 replaced" in site.shown(parent)
    assert not re.search(r"✗ (reward|\d)", site.shown(parent))
    for said in (row_of(site, old[0]), site.shown(old[0]), why(site, old[0])):
        assert "replaced" in said
    assert [each.kind for each in site.problems() if each.kind == "failed"] == []


def test_a_task_has_one_numbering_although_several_things_were_retried(site):
    failures = {"load": 2, "send": 2}

    def work(name):
        failures[name] -= 1
        if failures[name] >= 0 or name == "send":
            raise OSError(name)

    @site.app.task(name="sync")
    def sync(ctx: Context) -> None:
        ctx.step("load", work, "load")
        ctx.step(Step("send", attempts=5), work, "send")

    task_id = site.spawn("sync")
    for _ in range(4):
        site.clock.advance(3600)
        site.work()
    page = site.page(task_id)
    assert [(run.attempt, run.number) for run in page.attempts] == [(1, 1), (2, 2), (3, 1), (4, 2), (5, 3)]
    assert "attempt 3 of 5 starts" in site.shown(task_id)
    assert "in attempt 2" in row_of(site, task_id)
    assert "(attempt 3 of 5), after attempt 2 failed" in why(site, task_id)
    assert not re.search(r"run \d|attempt [45]", site.shown(task_id))


def test_a_task_that_waits_for_corrected_code_says_so_everywhere(site):
    @site.app.task(name="count")
    def count(number: int) -> None: ...

    task_id = site.engine.spawn_task(name="count", params={"number": "many"}).task_id
    site.work()
    for said in (row_of(site, task_id), site.shown(task_id), why(site, task_id)):
        assert "corrected code: " in said


@pytest.mark.parametrize(("length", "end"), [(299, "x"), (400, "x…")])
def test_a_message_that_was_cut_says_so(site, length, end):
    site.engine.spawn_task(name="payout", params=None, max_attempts=1)
    run = site.engine.claim_task(worker_id="worker")
    site.engine.fail_run(run_id=run.run_id, reason={"type": "ValueError", "message": "x" * length})
    found = site.monitor.snapshot(Want(failure_groups="error", open_failures=True))
    [group], [failures] = found.failure_groups.groups, found.open_failures
    for error in (group.latest_error, group.errors.commonest[0][0], failures.latest_error):
        assert error.endswith(end)


def test_a_retry_that_is_already_due_still_names_its_attempt(site):
    def send() -> None:
        raise OSError("down")

    @site.app.task(name="sync")
    def sync(ctx: Context) -> None:
        ctx.step(Step("send", attempts=5), send)

    task_id = site.spawn("sync")
    site.work()
    site.clock.advance(3600)
    assert site.page(task_id).task.activity.attempt == (2, 5)
