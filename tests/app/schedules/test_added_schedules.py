"""Schedules that are added, changed and removed at run time."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from dura import Context, Cron, Debounce, Dura, DurableEngine, Every, InvalidValue, Monitor
from dura.app.scheduler import Scheduler
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura.store.scheduling.schedules import BATCH
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain, rows

pytestmark = pytest.mark.server

HOUR = timedelta(hours=1)


def program(done: list[object], name: str = "shop", task: str = "note") -> tuple[Dura, Any]:
    """An application, and its task, which notes its argument and its due time."""
    app = Dura("app.db", name=name)

    @app.task(name=task)
    def note(ctx: Context, what: str) -> None:
        done.append(f"{what} {ctx.scheduled_for:%H:%M}")

    return app, note


def add_many(app: Dura, task: Any, count: int, when: Any = HOUR) -> None:
    with app.transaction():
        for number in range(count):
            app.add_schedule(f"customer:{number:04}", when, task, str(number))


def test_a_schedule_is_added_changed_and_removed(sandbox: Sandbox, done: list[object]) -> None:
    app, note = program(done)
    app.add_schedule("a", Cron("@daily"), note, "daily")
    app.add_schedule("a", HOUR, note, "hourly")
    sandbox.advance(HOUR)
    found = app.added_schedule("a")
    assert found is not None
    assert (found.when, found.task_name, found.params, found.next_at) == (
        Every(3600), "note", {"what": "hourly"}, sandbox.now + HOUR,
    )  # fmt: skip
    assert [app.remove_schedule("a"), app.remove_schedule("a"), app.added_schedule("a")] == [
        True,
        False,
        None,
    ]
    sandbox.advance(days=2)
    assert done == ["hourly 10:00"]


def test_adding_it_again_loses_no_due_time_and_ends_no_pause(sandbox: Sandbox, done: list[object]) -> None:
    app, note = program(done)
    for name in "ab":
        app.add_schedule(name, HOUR, note, "old")
    app.engine.pause_schedule("b")
    sandbox.now += HOUR + timedelta(seconds=1)
    for name in "ab":
        app.add_schedule(name, HOUR, note, name)
    sandbox.advance(hours=1.5)
    app.engine.resume_schedule("b")
    app.engine.run_schedule("b")
    app.engine.delete_schedule("a")
    sandbox.advance(HOUR)
    assert done == ["a 10:00", "a 11:00", "b 11:30", "b 12:00"]


def test_it_outlasts_deployments_and_spawns_only_where_its_task_is_known(
    sandbox: Sandbox, done: list[object]
) -> None:
    app, note = program(done)
    app.add_schedule("added", HOUR, note, "added")
    without, other = program(done, task="other")
    without.schedule("coded", HOUR, other, "coded")
    sandbox.add(without)
    sandbox.advance(HOUR)
    sandbox.add(program(done, "renamed")[0])
    sandbox.drain()
    assert done == ["coded 10:00", "added 10:00"]


def test_a_name_is_in_the_code_or_added_and_can_move_into_the_code(
    sandbox: Sandbox, done: list[object]
) -> None:
    web, note = program(done)
    web.add_schedule("a", HOUR, note, "added")
    blog, post = program(done, "blog", "post")
    with pytest.raises(InvalidValue, match="belongs to the application 'shop'"):
        blog.add_schedule("a", HOUR, post, "")
    app, same = program(done)
    app.schedule("a", HOUR, same, "coded")
    sandbox.add(app)
    with pytest.raises(InvalidValue, match="declared in the workers' code"):
        web.add_schedule("a", HOUR, note, "")
    with pytest.raises(InvalidValue, match="is declared in the code"):
        app.remove_schedule("a")
    sandbox.advance(HOUR)
    assert (done, list(web.added_schedules())) == (["coded 10:00"], [])


def test_a_transaction_that_is_rolled_back_adds_none(sandbox: Sandbox) -> None:
    app, note = program([])

    def sign_up() -> None:
        with app.transaction():
            app.add_schedule("a", HOUR, note, "")
            raise LookupError

    with pytest.raises(LookupError):
        sign_up()
    assert app.added_schedule("a") is None


def test_the_list_goes_by_prefix_while_its_loop_removes_them(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.app.scheduler._PAGE", 2)
    app, note = program([])
    for name in ("a", "b%", "b%1", "b%2", "b%🚲", "b1", "c"):
        app.add_schedule(name, HOUR, note, "")
    assert sum(app.remove_schedule(each.name) for each in app.added_schedules("b%")) == 4
    assert [each.name for each in app.added_schedules()] == ["a", "b1", "c"]


def test_its_tasks_keep_their_metadata_and_are_debounced(
    sandbox: Sandbox, app: Dura, done: list[object]
) -> None:
    @app.task(debounce=Debounce("index", 30, at_most=300))
    def index(ctx: Context) -> None:
        done.append((f"{sandbox.now:%H:%M:%S}", dict(ctx.meta)))

    for name in "ab":
        app.add_schedule(name, HOUR, index.options(meta={"tenant": "acme"}))
    sandbox.advance(hours=1.5)
    assert done == [("10:00:30", {"tenant": "acme"})]


@pytest.mark.parametrize("damage", ["value = '{}'", "due_at = '2000'"])
def test_a_damaged_one_stops_no_other_and_adding_it_repairs_it(
    sandbox: Sandbox, done: list[object], caplog: pytest.LogCaptureFixture, damage: str
) -> None:
    app, note = program(done)
    add_many(app, note, 3)
    app.add_schedule("broken", 2 * HOUR, note, "broken")
    with plain(app.engine.db_path) as connection:
        connection.execute(f"UPDATE dura_schedules SET {damage} WHERE name = 'broken'")
    if "due_at" in damage:
        sandbox.drain()
    else:
        sandbox.advance(HOUR)
        assert len(done) == 3
    assert caplog.text.count("schedule 'broken' is not spawning tasks") == 1
    app.add_schedule("broken", 2 * HOUR, note, "repaired")
    sandbox.advance(hours=3)
    assert "repaired 12:00" in done


def test_many_that_are_due_together_get_one_task_each_in_batches(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    app, note = program([])
    app.use(engine)
    add_many(app, note, 2 * BATCH + 1)
    first, second = (Scheduler(engine, "shop", {}, app.tasks) for _ in range(2))
    assert first.spawn_due() == 3600
    clock.advance(3600)
    counts = []
    for scheduler in (first, second, first, second):
        scheduler.spawn_due()
        counts += rows(path, "SELECT count(*) FROM tasks")[0]
    assert counts == [BATCH, 2 * BATCH, 2 * BATCH + 1, 2 * BATCH + 1]
    assert first.spawn_due() == 3600


@pytest.mark.sqlite
def test_an_idle_scheduler_and_a_starting_pool_do_no_more_with_many(engine: DurableEngine) -> None:
    app, note = program([])
    app.use(engine)
    app.schedule("coded", HOUR, note, "")

    def instructions() -> int:
        counted: list[None] = []
        with engine.database.transaction() as tx:
            connection: Any = tx.connection
            connection.set_progress_handler(lambda: counted.append(None), 1)
            Scheduler(engine, "shop", app.schedules, app.tasks).spawn_due()
            connection.set_progress_handler(None, 0)
        return len(counted)

    add_many(app, note, 2)
    instructions()
    few = instructions()
    add_many(app, note, 300)
    assert 0 < instructions() <= few


def test_the_verdict_has_one_line_for_many_and_the_list_begins_with_them(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    app, note = program([])
    app.use(engine)
    add_many(app, note, 5)
    engine.pause_schedule("customer:0003")
    for name in "yz":
        app.add_schedule(name, 60, note, "")
    clock.advance(120)
    with Monitor(path, clock=clock) as monitor:
        judged = monitor.snapshot(with_verdict(Want(waiting=True)))
        listed = monitor.snapshot(with_verdict(Want(added_schedules=4)))
        found = monitor.snapshot(Want(added_schedules=4, schedules_like="MER:0004"))
    assert (judged.schedules, "schedules" in judged.in_use) == ((), True)
    for snapshot in (judged, listed):
        assert ["".join(part for part, _ in each.text) for each in problems(snapshot, clock())] == [
            "2 schedules of note are overdue by up to 1m: no running worker knows the task",
            "1 schedule of note is paused",
        ]
    names = [row.name for row in listed.schedules]
    assert (sorted(names[:2]), names[2:]) == (["y", "z"], ["customer:0003", "customer:0000"])
    assert (listed.more_schedules, found.more_schedules) == (True, False)
    assert [row.name for row in found.schedules] == ["customer:0004"]


@pytest.mark.parametrize("call", ["schedule", "add_schedule"])
def test_running_workers_serve_a_schedule_that_comes_later(
    path: Address, done: list[object], call: str
) -> None:
    app, note = program(done)
    app.path = str(path)
    with app.workers(1):
        getattr(app, call)("late", 0.1, note, "late")
        wait_until(lambda: done)
        served = ['["late"]' if call == "schedule" else "[]"]
        wait_until(lambda: [text for (text,) in rows(path, "SELECT schedules FROM dura_pools")] == served)
    app.engine.close()


def test_a_late_schedule_leaves_those_of_a_newer_pool_alone(path: Address, done: list[object]) -> None:
    (old, note), (new, same) = program(done), program(done)
    old.path = new.path = str(path)
    old.schedule("report", 24 * HOUR, note, "old")
    new.schedule("report", 24 * HOUR, same, "new")
    new.schedule("digest", 24 * HOUR, same, "new")
    stored = "SELECT name, value FROM dura_schedules WHERE name != 'late' ORDER BY name"
    with old.workers(1), new.workers(1):
        before = rows(path, stored)
        old.schedule("late", 0.1, note, "late")
        wait_until(lambda: done)
        assert (rows(path, stored), len(before)) == (before, 2)
    old.engine.close()
    new.engine.close()


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda app, task: app.add_schedule("x" * 501, HOUR, task, ""), "500 characters"),
        (lambda app, task: app.add_schedule("a", "0 2 * * *", task, ""), "Write Cron"),
        (lambda app, task: app.remove_schedule(7), "name must be"),
        (lambda app, task: list(app.added_schedules(None)), "prefix must be"),
    ],
)
def test_mistakes_are_refused(mistake: Callable[[Any, Any], object], message: str, sandbox: Sandbox) -> None:
    with pytest.raises(InvalidValue, match=message):
        mistake(*program([]))
