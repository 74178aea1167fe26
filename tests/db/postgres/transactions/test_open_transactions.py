"""What the calls of `app.using` leave to workers, so that an open transaction holds up no other work."""

import random
from contextlib import closing

import pytest

from dura import Context, Dura, Limit, NotStorable, TaskFailed
from dura.store.scheduling import concurrency_limits
from dura.store.waits import wake_runs
from support.processes.sandboxes import sandbox_on
from support.stores.stores import own_connection, rows

pytestmark = pytest.mark.server

TOO_LONG = random.Random(1).randbytes(1500).hex()
TOO_LONG_FOR_A_LINE = TOO_LONG[:2685]


@pytest.fixture
def sandbox(server):
    with sandbox_on(server) as sandbox:
        yield sandbox


@pytest.fixture
def app(sandbox):
    app = Dura("app.db")
    yield app
    assert app.engine.check() == ()


@pytest.fixture
def own(app):
    with closing(own_connection(app.engine.db_path)) as connection:
        yield connection


@pytest.fixture
def done():
    return []


def limited(app, done, count=1, **options):
    @app.task(limit=Limit("{key}", count, **options))
    def job(ctx: Context, name: str, event: str = "", key: str = "crm") -> None:
        ctx.step("begin", done.append, name)
        if event:
            ctx.on_failure("undo", done.append, f"undo {name}")
            ctx.wait_for_event(event)
            ctx.step("end", done.append, f"end {name}")

    return job


def test_spawns_of_two_open_transactions_block_neither_each_other_nor_workers(sandbox, app, own, done):
    job = limited(app, done)
    job.spawn("before")
    with own_connection(app.engine.db_path) as other:
        app.using(own).spawn(job, "a")
        app.using(other).spawn(job, "b", key="mail")
        app.using(own).spawn(job, "c", key="mail")
        app.using(other).spawn(job, "d")
        job.spawn("beside")
        sandbox.drain()
        assert done == ["before", "beside"]
    own.commit()
    sandbox.drain()
    assert done[2:] == ["a", "b", "c", "d"]


def test_a_new_task_has_the_same_state_as_after_a_plain_spawn(app, own, done):
    job = limited(app, done, 2)
    handles = [job.spawn("a"), *[app.using(own).spawn(job, name) for name in "bc"]]
    assert app.using(own).info(handles[1].task_id).state == "pending"
    own.commit()
    assert [each.status() for each in handles] == ["pending", "pending", "sleeping"]
    assert [each.info().runs[0].state for each in handles] == ["pending", "pending", "sleeping"]
    assert [len(app.find(state=state)) for state in ("pending", "sleeping")] == [2, 1]
    app.using(own).cancel(handles[0])
    own.commit()
    assert handles[2].status() == "pending"


def test_plain_spawns_queue_behind_those_of_a_transaction(sandbox, app, own, done):
    job = limited(app, done)
    for number in range(0, 6, 2):
        app.using(own).spawn(job, str(number))
        own.commit()
        job.spawn(str(number + 1))
    sandbox.drain()
    assert done == list("012345")


def test_a_locked_arrival_keeps_its_turn_and_stops_no_other_timer(sandbox, app, own, done, monkeypatch):
    monkeypatch.setattr("dura.store.claims.wake_due_runs._BATCH", 2)
    job = limited(app, done)
    first, *_ = [app.using(own).spawn(job, name) for name in "abcd"]
    app.using(own).spawn(job, "other", key="mail")
    own.commit()
    app.using(own).send(first, 1)
    sandbox.drain()
    assert done == ["other"]
    own.rollback()
    sandbox.drain()
    assert done[1:] == list("abcd")


def test_a_task_that_an_open_transaction_wakes_does_not_lock_its_key(sandbox, app, own, done):
    job = limited(app, done, only_running=True)
    job.spawn("waiter", "go")
    sandbox.drain()
    app.using(own).emit("go")
    job.spawn("beside")
    sandbox.drain()
    own.commit()
    sandbox.drain()
    assert done == ["waiter", "beside", "end waiter"]


@pytest.mark.parametrize(("end", "rest"), [("commit", ["third"]), ("rollback", ["first", "third"])])
def test_a_cancelled_holder_passes_its_slot_on_after_the_commit(sandbox, app, own, done, end, rest):
    job = limited(app, done, 2)
    first = job.spawn("first")
    job.spawn("second")
    job.spawn("holder", "never")
    job.spawn("third")
    app.using(own).cancel(first)
    sandbox.drain()
    assert done == ["second", "holder"]
    getattr(own, end)()
    assert app.engine.check() == ()
    sandbox.drain()
    assert done[2:] == rest


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("call", ["send", "cancel"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_locked_task_in_a_line_keeps_one_slot_and_no_worker(sandbox, app, own, done, count, call, end):
    job = limited(app, done, count)
    handles = [job.spawn(name) for name in "abcde"]
    getattr(app.using(own), call)(handles[2], *[1] * (call == "send"))
    sandbox.drain()
    assert "".join(done) == ("ab" if count == 1 else "abde")
    assert app.engine.check() == ()
    getattr(own, end)()
    sandbox.drain()
    expected = "abcde" if count == 1 else "abdec"
    assert "".join(done) == (expected.replace("c", "") if (call, end) == ("cancel", "commit") else expected)
    assert not rows(app.engine.db_path, "SELECT holder FROM dura_slots")


def test_a_raised_limit_fills_all_its_slots_behind_a_locked_task(app, own, done):
    job = limited(app, done)
    holder, locked = job.spawn("a"), job.spawn("b")
    job.definition.limit = Limit("{key}", 3)
    later = [job.spawn(name) for name in "cde"]
    app.using(own).send(locked, 1)
    holder.cancel()
    assert [each.status() for each in later] == ["pending", "pending", "sleeping"]


def test_a_reserved_slot_is_one_row_that_any_pool_can_pass_on(app, own, done):
    job, database = limited(app, done), app.engine.database
    *cancelled, last = [job.spawn(name) for name in "abc"]
    for each in cancelled:
        app.using(own).cancel(each)
    own.commit()
    [slot] = database.read(concurrency_limits.held_slots)
    assert slot.kind == concurrency_limits.SlotKind.RESERVED
    database.write(lambda tx: wake_runs.free_held(tx, slot))
    assert last.status() == "pending"


def family(app, done):
    @app.task
    def part(ctx: Context, number: int) -> None:
        ctx.wait_for_event("go" if number else "never")
        ctx.step("work", done.append, number)

    @app.task
    def whole(ctx: Context) -> str:
        try:
            ctx.map("parts", part, range(3))
        except TaskFailed, ExceptionGroup:
            return "incomplete"
        return "complete"

    return whole


@pytest.mark.parametrize("others_end", ["before the commit", "after it"])
def test_the_siblings_of_a_cancelled_child_can_end_and_wake_their_parent(sandbox, app, own, done, others_end):
    parent = family(app, done).spawn()
    sandbox.drain()
    [(child,)] = rows(app.engine.db_path, "SELECT task_id FROM waits WHERE event_name = 'never'")
    app.using(own).cancel(child)
    if others_end == "after it":
        own.commit()
        sandbox.drain()
        assert parent.status() == "sleeping"
    app.emit("go")
    sandbox.drain()
    assert done == [1, 2]
    own.commit()
    assert parent.result() == "incomplete"


def test_a_delayed_task_with_a_key_that_is_too_long_fails_alone(sandbox, app, own, done):
    job = limited(app, done)
    bad = job.options(delay=1).spawn("bad", key=TOO_LONG)
    job.options(delay=1).spawn("good")
    job.options(delay=1).spawn("long", key="a" * 10_000)
    sandbox.advance(seconds=1)
    assert done == ["good", "long"]
    with pytest.raises(TaskFailed, match=r"key of its limit.*below 2,000 bytes"):
        bad.result()
    with pytest.raises(NotStorable):
        app.using(own).spawn(job, "at once", key=TOO_LONG)


@pytest.mark.parametrize(
    ("cause", "state"), [("emit", "failed"), ("cancel", "cancelled"), ("deadline", "failed")]
)
def test_a_task_whose_key_does_not_fit_a_line_still_runs_its_undo_steps(sandbox, app, done, cause, state):
    job = limited(app, done, only_running=True)
    paid = job.options(deadline=60).spawn("paid", "go", key=TOO_LONG_FOR_A_LINE)
    job.spawn("other", "go")
    sandbox.drain()
    job.spawn("holder", key=TOO_LONG_FOR_A_LINE)
    assert app.engine.claim_task(worker_id="slow")
    if cause == "cancel":
        paid.cancel()
    elif cause == "deadline":
        sandbox.advance(seconds=61)
    app.emit("go")
    sandbox.drain()
    assert sorted(done[2:]) == ["end other", "undo paid"]
    assert paid.status() == state
