"""A requeue brings along the children that would make its task fail again."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, StoreBusy
from dura import engine as calls
from dura.actions.action import Outcome, Status, Target
from dura.actions.perform import perform, perform_all
from dura.actions.requeue import Requeue
from dura.monitor import Monitor
from dura.monitor.task.error import error_lines
from dura.records import AuditQuery, Want
from dura.store.operators import requeue
from dura.testing import Sandbox
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.stores.stores import rows

pytestmark = pytest.mark.server


@pytest.fixture
def sandbox(server: LocalServer | None) -> Iterator[Sandbox]:
    with sandbox_on(server) as sandbox:
        yield sandbox


class Shop:
    """An application whose leaves fail for odd numbers until it is repaired."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.app = app = Dura("app.db")
        self.drain, self.broken = sandbox.drain, True
        self.ran: list[int] = []

        def work(number: int) -> int:
            self.ran.append(number)
            if self.broken and number % 2:
                raise GiveUp("odd")
            return number

        @app.task
        def leaf(number: int) -> int:
            return work(number)

        @app.task
        def undoing(ctx: Context, number: int) -> int:
            ctx.on_failure("refund", int)
            return work(number)

        @app.task
        def branch(ctx: Context, first: int) -> int:
            return sum(ctx.map("leaves", leaf, [first, first + 1]))

        @app.task
        def tree(ctx: Context) -> int:
            return sum(ctx.map("branches", branch, [0, 2, 4]))

        self.leaf, self.undoing, self.tree = leaf, undoing, tree

    def requeue(self, task_id: str, **options: Any) -> Outcome:
        self.drain()
        self.broken, self.ran = False, []
        outcome = perform(self.app.engine, Requeue(target=Target(task_id=task_id), **options), "ann")
        self.drain()
        return outcome

    def ids(self, state: str) -> list[str]:
        sql = f"SELECT task_id FROM tasks WHERE state = '{state}' ORDER BY rowid"
        return [row[0] for row in rows(self.app.engine.db_path, sql)]


@pytest.fixture
def shop(sandbox: Sandbox) -> Iterator[Shop]:
    yield (shop := Shop(sandbox))
    assert shop.app.engine.check() == ()


def test_one_requeue_finishes_a_tree_and_repeats_only_what_failed(shop: Shop) -> None:
    tree = shop.tree.spawn()
    assert "and 6 descendants" in shop.requeue(tree.task_id).text
    assert (tree.result(), shop.ran) == (15, [1, 3, 5])
    with Monitor(shop.app.engine.db_path) as monitor:
        entries = monitor.snapshot(Want(audit_query=AuditQuery())).audit_page.entries
    assert {entry.target: entry.after for entry in entries} == {
        tree.task_id: "pending",
        f"6 descendants of task {tree.task_id}": "changed 6 of 6",
    }


def test_a_parent_that_is_requeued_alone_fails_again(shop: Shop) -> None:
    tree = shop.tree.spawn()
    shop.requeue(tree.task_id, children="none")
    assert (tree.status(), shop.ran) == ("failed", [])


def test_a_requeue_that_is_refused_changes_no_child(shop: Shop) -> None:
    assert not shop.requeue(shop.tree.spawn().task_id, from_step="unknown").done
    assert len(shop.ids("failed")) == 7


@pytest.mark.parametrize("batches", [1, 2, 3, 5])
def test_after_a_crash_the_same_requeue_does_the_rest(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, batches: int
) -> None:
    tree, left = shop.tree.spawn(), [requeue.requeue_members] * batches

    def crashing(*args: Any, **options: Any) -> list[str]:
        if not left:
            raise StoreBusy("gone")
        return left.pop()(*args, **options)

    with monkeypatch.context() as patch:
        patch.setattr(calls, "_FAMILY_BATCH", 1)
        patch.setattr(requeue, "requeue_members", crashing)
        with pytest.raises(StoreBusy):
            shop.requeue(tree.task_id)
    shop.requeue(tree.task_id)
    assert tree.result() == 15


def test_children_that_are_named_after_their_parent_count_as_requeued(shop: Shop) -> None:
    tree = shop.tree.spawn()
    shop.drain()
    shop.broken = False
    requests = [Requeue(target=Target(task_id=task_id)) for task_id in shop.ids("failed")]
    counts = perform_all(shop.app.engine, requests, "ann", about="all", report=lambda *_: None)
    assert (counts[Status.DONE], tree.result()) == (7, 15)


@pytest.mark.parametrize("how", ["map", "handles"])
def test_a_parent_gets_the_results_of_the_tasks_that_replace_its_undone_children(
    shop: Shop, how: str
) -> None:
    def plain() -> list[int]:
        handles = [shop.undoing.spawn(number) for number in (1, 2, 3)]
        return [handle.result() for handle in handles]

    def whole(ctx: Context) -> list[int]:
        return list(ctx.map("parts", shop.undoing, [1, 2, 3])) if how == "map" else plain()

    parent = shop.app.task(whole, repeat_spawns=False).spawn()
    shop.requeue(parent.task_id)
    assert (parent.result(), shop.ran) == ([1, 2, 3], [1, 3])


@pytest.mark.parametrize(("children", "ran"), [("causes", []), ("all", [1])])
def test_failures_that_try_map_returned_are_only_requeued_on_request(
    shop: Shop, children: str, ran: list[int]
) -> None:
    @shop.app.task
    def whole(ctx: Context) -> None:
        ctx.try_map("parts", shop.leaf, [1, 2])
        if shop.broken:
            raise GiveUp("its own fault")

    parent = whole.spawn()
    shop.requeue(parent.task_id, children=children)
    assert (parent.status(), shop.ran) == ("completed", ran)


def test_failures_that_a_parent_has_handled_and_passed_stay(shop: Shop) -> None:
    @shop.app.task
    def whole(ctx: Context) -> None:
        ctx.try_map("first", shop.leaf, [1])
        with pytest.raises(Exception, match="odd"):
            shop.leaf.spawn(3).result()
        ctx.map("second", shop.leaf, [5])

    parent = whole.spawn()
    shop.requeue(parent.task_id, children="all")
    assert (parent.status(), shop.ran) == ("completed", [5])


def test_children_that_were_cancelled_with_their_parent_come_back_with_it(shop: Shop) -> None:
    @shop.app.task
    def whole(ctx: Context) -> int:
        return sum(ctx.map("parts", shop.leaf.options(queue="later"), [1, 2]))

    shop.app.engine.pause_queue("later")
    parent = whole.spawn()
    shop.drain()
    shop.app.engine.cancel_task(parent.task_id, undo=False)
    shop.app.engine.resume_queue("later")
    shop.requeue(parent.task_id)
    assert parent.result() == 3


def test_a_child_with_steps_left_to_undo_is_named_and_the_advice_works(shop: Shop) -> None:
    def refund() -> None:
        if shop.broken:
            raise GiveUp("the bank is down")

    @shop.app.task
    def part(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        ctx.step("fail", refund)

    @shop.app.task
    def whole(ctx: Context) -> None:
        part.spawn().result()

    parent = whole.spawn()
    refused = shop.requeue(parent.task_id)
    child = shop.ids("failed")[1]
    assert refused.status is Status.REFUSED
    assert f"task {child}, a descendant that still has undo steps to run" in refused.text
    shop.requeue(child)
    shop.requeue(parent.task_id)
    assert parent.status() == "completed"


def test_an_undone_parent_begins_anew_once_and_its_old_children_stay(shop: Shop) -> None:
    @shop.app.task
    def whole(ctx: Context) -> None:
        ctx.on_failure("refund", int)
        ctx.map("parts", shop.leaf, [1])

    parent = whole.spawn()
    successor = shop.requeue(parent.task_id, allow=("parts",)).task.task_id
    assert (shop.app.engine.get_task(successor).state, shop.ran) == ("completed", [1])
    again = shop.requeue(parent.task_id)
    assert (again.done, shop.ran) == (False, [])
    assert successor in again.text
    with Monitor(shop.app.engine.db_path) as monitor:
        snapshot = monitor.snapshot(Want(task_id=parent.task_id))
    assert snapshot.task.task.acknowledged
    where = "".join(text for text, _ in error_lines(snapshot.task, snapshot.taken_at)[-1])
    assert "the undo step refund ran" in where
    assert "after step" not in where


def test_a_parent_that_asks_before_its_undo_waits_for_the_replacement_of_its_child(shop: Shop) -> None:
    @shop.app.task
    def child(ctx: Context) -> int:
        ctx.on_failure("refund", int)
        ctx.wait_for_event("packed")
        if shop.broken:
            raise GiveUp("no stock")
        return 7

    async def check(ctx: AsyncContext) -> None:
        await ctx.wait_for_event("checked")
        if shop.broken:
            raise KeyError("a bug")

    @shop.app.task(attempts=1)
    async def whole(ctx: AsyncContext) -> int:
        ctx.on_failure("release", int)
        handle = await ctx.spawn(child)
        return (await asyncio.gather(handle.aresult(), check(ctx)))[0]

    parent = whole.spawn()
    for event in ("checked", "packed"):
        shop.drain()
        shop.app.emit(event)
    assert shop.requeue(parent.task_id, children="all", allow=("packed",)).done
    assert parent.result() == 7


def test_a_child_that_has_failed_since_its_parents_deadline_comes_back_with_it(
    shop: Shop, sandbox: Sandbox
) -> None:
    @shop.app.task
    def child(ctx: Context) -> int:
        ctx.wait_for_event("packed")
        if shop.broken:
            raise GiveUp("no stock")
        return 7

    @shop.app.task(deadline=60)
    def whole(ctx: Context) -> int:
        return ctx.spawn(child).result()

    parent = whole.spawn()
    sandbox.advance(minutes=2)
    assert parent.status() == "failed"
    shop.app.emit("packed")
    shop.requeue(parent.task_id)
    assert parent.result() == 7
