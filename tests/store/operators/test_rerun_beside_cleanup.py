"""A cleanup that races with a rerun from a step loses nothing: there is no copy, or it has all that it needs."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Barrier

import pytest

from dura import ActionRefused, Context, Dura, TaskNotFound
from support.processes.sandboxes import sandbox_on

pytestmark = pytest.mark.server

WHOLE_RESULT = ["charge", "parcel", "early", "late", "render"]

SPAWNS_IN_STEPS = ["in a step", "in a transaction"]


class Shop:
    """An order that keeps a step, a child and a message in a rerun from `render`, and needs all three after it."""

    def __init__(self, sandbox):
        self.sandbox, self.app, self.effects = sandbox, Dura("shop.db"), []

        @self.app.task(name="pack", attempts=1)
        def pack() -> str:
            return self.effect("parcel")

        def in_transaction(tx):
            return tx.spawn(pack).task_id

        @self.app.task(name="order", attempts=1)
        def order(ctx: Context, spawn: str) -> list[str]:
            charge = ctx.step("charge", self.effect, "charge")
            if spawn == "between steps":
                child = ctx.spawn(pack)
            elif spawn == "in a step":
                child = pack.handle(ctx.step("start", lambda: pack.spawn().task_id))
            else:
                child = pack.handle(ctx.transaction("start", in_transaction))
            early = ctx.receive("early", str)
            ctx.sleep("pause", 3600)
            render = ctx.step("render", self.effect, "render")
            return [charge, child.result(), early, ctx.receive("late", str), render]

        self.order, self.engine = order, self.app.engine

    def effect(self, name: str) -> str:
        self.effects.append(name)
        return name

    def complete(self, spawn="between steps"):
        """Return the id of an order that has ended an hour ago, an hour after its child."""
        original = self.order.spawn(spawn)
        original.send("early")
        original.send("late")
        self.sandbox.advance(hours=2)
        assert original.result() == WHOLE_RESULT
        self.effects.clear()
        return original.task_id

    def rerun(self, task_id):
        return self.engine.rerun_task(task_id, from_step="render").task_id

    def clean_up(self, minutes=1):
        return self.engine.cleanup(timedelta(minutes=minutes))

    def assert_whole(self, copy_id):
        self.sandbox.drain()
        assert self.order.handle(copy_id).result() == WHOLE_RESULT
        assert self.effects == ["render"]

    def assert_no_copy(self):
        assert (self.sandbox.drain(), self.effects) == (0, [])


@pytest.fixture
def shop(server):
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        yield (shop := Shop(sandbox))
        assert shop.engine.check() == ()


@pytest.mark.parametrize(
    ("minutes", "removed", "error"), [(1, 2, TaskNotFound), (90, 1, ActionRefused)], ids=["both", "the child"]
)
def test_a_cleanup_before_the_plan_leaves_no_copy(shop, minutes, removed, error):
    original = shop.complete()
    assert shop.clean_up(minutes) == removed
    with pytest.raises(error):
        shop.rerun(original)
    shop.assert_no_copy()


@pytest.mark.parametrize(("minutes", "removed"), [(1, 2), (90, 1)], ids=["both", "the child"])
def test_a_cleanup_between_the_plan_and_the_write_leaves_no_copy(shop, monkeypatch, minutes, removed):
    original, database = shop.complete(), shop.engine.database

    def write_after_cleanup(*arguments, **options):
        patch.undo()
        assert shop.clean_up(minutes) == removed
        return database.write(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(database, "write", write_after_cleanup)
        with pytest.raises(TaskNotFound):
            shop.rerun(original)
    shop.assert_no_copy()


@pytest.mark.parametrize("spawn", ["between steps", *SPAWNS_IN_STEPS])
def test_a_cleanup_after_the_write_leaves_what_the_copy_needs(shop, spawn):
    copy_id = shop.rerun(shop.complete(spawn))
    assert shop.clean_up() >= 1
    shop.assert_whole(copy_id)


@pytest.mark.parametrize("spawn", SPAWNS_IN_STEPS)
def test_no_copy_lacks_the_child_of_a_kept_step_that_a_cleanup_has_removed(shop, spawn):
    original = shop.complete(spawn)
    assert shop.clean_up(90) == 1
    with pytest.raises(ActionRefused, match="which was removed"):
        shop.rerun(original)


def test_a_cleanup_on_another_thread_leaves_a_whole_copy_or_none(shop):
    together = Barrier(2, timeout=60)

    def clean_up(minutes):
        together.wait()
        shop.clean_up(minutes)

    with ThreadPoolExecutor(1) as thread:
        for minutes in (1, 90) * 6:
            original = shop.complete()
            cleanup = thread.submit(clean_up, minutes)
            together.wait()
            try:
                copy_id = shop.rerun(original)
            except ActionRefused, TaskNotFound:
                copy_id = None
            cleanup.result()
            if copy_id is None:
                shop.assert_no_copy()
            else:
                shop.assert_whole(copy_id)
