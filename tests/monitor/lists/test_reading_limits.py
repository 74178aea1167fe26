"""A problem is found behind more healthy tasks than the monitor reads in full, and `truncated` says when one may be hidden."""

from datetime import timedelta

import pytest

from dura import Context, GiveUp, Limit, process_task
from dura.monitor.problems.collect import alarms, with_verdict
from dura.records import Want
from dura.store.statistics.time_series import Durations, Period, replace_periods
from monitor.lists import sites
from support.processes.waiting import wait_until

pytestmark = pytest.mark.server

site = sites.site

MANY = 8


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    for limit in (
        "lists.tasks.leases_and_sleepers.MAX_LEASES",
        "problems.failed_tasks._MAX_FAILED_TASKS",
        "problems.find_candidates._MAX_KEYS",
        "problems.find_candidates._MAX_PARENTS",
    ):
        monkeypatch.setattr(f"dura.monitor.{limit}", MANY - 3)


@pytest.fixture
def crowd(site):
    """Healthy keys with lines, whose holders wait for children, and healthy parents. All sort before later ones."""
    app = site.app

    @app.task(name="wait")
    def wait(ctx: Context, number: int) -> None:
        ctx.wait_for_event("never")

    @app.task(name="hold", limit=Limit("{key}", 1))
    def hold(ctx: Context, key: str, child: str = "wait") -> None:
        app.tasks[child].spawn(0).result()

    @app.task(name="group")
    def group(ctx: Context) -> None:
        ctx.map("all", wait, range(2))

    for number in range(MANY):
        group.spawn()
        for _ in range(2):
            hold.spawn(f"a{number}")
    site.work()
    site.clock.advance(1)
    return site


def truncated(site):
    return site.monitor.snapshot(with_verdict(Want())).truncated


def found(site):
    assert truncated(site) == ()
    return [(each.kind, each.severity) for each in alarms(site.problems())]


def claim(site, lease):
    return site.engine.claim_task(worker_id="elsewhere", timeout_secs=lease)


def test_many_healthy_tasks_are_no_reason_for_doubt(crowd):
    for _ in range(MANY):
        crowd.spawn("wait", 0)
        claim(crowd, 9000)
    assert found(crowd) == []


def test_a_hang_and_the_line_behind_it_are_found(crowd):
    crowd.app.task(name="upload")(lambda number: None)
    crowd.spawn("hold", "z", "upload")
    process_task(crowd.engine, handlers=crowd.app.handlers(), task=claim(crowd, 60))
    hanging = claim(crowd, 90_000)
    for _ in range(2):
        crowd.spawn("hold", "z")
    crowd.work()
    crowd.clock.advance(3600)
    for _ in range(MANY):
        crowd.spawn("wait", 0)
        claim(crowd, 9000)
    assert found(crowd) == [("hung", "warning")]
    assert (crowd.problems()[0].task_id, crowd.problems()[0].tasks) == (hanging.task_id, 4)


def test_a_deadlock_on_a_key_is_found(crowd):
    @crowd.app.task(name="again")
    def again(ctx: Context, number: int) -> None:
        crowd.app.tasks["hold"].spawn("z").result()

    crowd.spawn("hold", "z", "again")
    crowd.work()
    assert found(crowd) == [("deadlock", "critical")]


def test_a_deadlock_through_one_of_many_children_is_found(crowd):
    @crowd.app.task(name="part", limit=Limit("z{number}", 1))
    def part(ctx: Context, number: int, needs: list[int] | None = None) -> None:
        ctx.wait_for_event("go" if needs else "never")
        ctx.map("parts", part, needs)

    part.spawn(100, [*range(MANY), 200])
    part.spawn(200, [100])
    part.spawn(200)  # It is the first in the line, before the child that closes the circle.
    crowd.work()
    crowd.app.emit("go")
    crowd.work()
    assert found(crowd) == [("deadlock", "critical")]


def test_a_deadlock_of_tasks_that_wait_for_each_other_is_found(crowd):
    @crowd.app.task(name="join")
    def join(ctx: Context, number: int) -> None:
        join.handle(ctx.wait_for_event(f"other {number}")).result()

    for number, task in enumerate([join.spawn(1), join.spawn(0)]):
        crowd.app.emit(f"other {number}", task.task_id)
    crowd.work()
    assert found(crowd) == [("deadlock", "critical")]


def test_a_long_line_is_found(crowd):
    for _ in range(12):
        crowd.spawn("hold", "z")
    crowd.work()
    holdups = crowd.monitor.snapshot(Want(holdups=True)).holdups
    assert [each.waiting for each in holdups if each.chain[0].subject == "z"] == [11]


def test_an_unknown_name_is_found(crowd):
    crowd.engine.spawn_task(name="zebra", params=None, available_after=timedelta(days=7))
    with crowd.app.workers():
        wait_until(lambda: crowd.monitor.snapshot(Want(pools=True)).pools)
        assert found(crowd) == [("cannot_run", "warning")]


def test_a_missed_deadline_is_found_before_later_waits(site, monkeypatch):
    monkeypatch.setattr("dura.monitor.problems.blocked_tasks._MAX_RATE_WAITS", 5)

    @site.app.task(name="wait")
    def wait(ctx: Context) -> None:
        ctx.wait_for_event("never")

    for _ in range(2):
        site.spawn("fetch", "acme", deadline=30)
    site.work()
    for _ in range(MANY):
        wait.spawn()
    site.work()
    assert found(site) == [("rate_deadline", "warning")]
    for _ in range(MANY):
        site.spawn("fetch", "acme")
    site.work()
    assert truncated(site) == ("holdups",)


def fail(site, error, name="refund"):
    site.clock.advance(1)
    task = site.engine.spawn_task(name=name, params=None, max_attempts=1)
    claim(site, 60)
    site.engine.fail_run(run_id=task.run_id, reason={"type": error, "message": "no"})


def test_a_failed_undo_is_found_before_later_failures(site):
    for error in ["UndoFailed", *["KeyError"] * MANY]:
        fail(site, error)
    assert found(site) == [("undo_failed", "critical"), ("failed", "warning")]


@pytest.mark.parametrize(
    ("error", "lines"), [("OSError", {"refund", "export"}), ("KeyError", {"refund, export"})]
)
def test_many_failures_of_one_name_do_not_hide_earlier_ones_of_another(site, error, lines):
    fail(site, error, "export")
    for _ in range(MANY):
        fail(site, "KeyError")
    assert {each.label for each in alarms(site.problems())} == lines


def test_the_search_behind_an_alarm_is_bounded(site, monkeypatch):
    monkeypatch.setattr("dura.monitor.problems.failed_tasks._MAX_SEARCHED_TASKS", MANY)
    for error in ["EOFError", *["KeyError"] * MANY, "OSError", *["KeyError"] * MANY]:
        fail(site, error)
    assert {each.key for each in alarms(site.problems())} == {"KeyError", "OSError"}


def test_a_failure_is_found_before_the_children_of_an_acknowledged_parent(site):
    @site.app.task(name="row")
    def row(number: int) -> None:
        raise GiveUp("a bad row")

    @site.app.task(name="rows")
    def rows(ctx: Context) -> None:
        ctx.try_map("rows", row, range(MANY))
        raise GiveUp("too many bad rows")

    fail(site, "KeyError")
    site.clock.advance(1)
    parent = rows.spawn()
    site.work()
    site.engine.acknowledge_task(parent.task_id, actor="ann")
    assert found(site) == [("failed", "warning")]


@pytest.mark.parametrize("limit", ["_MAX_SEARCHED_KEYS", "_MAX_SEARCHED_ROWS"])
def test_a_search_that_ends_early_says_so(crowd, monkeypatch, limit):
    monkeypatch.setattr(f"dura.monitor.problems.find_candidates.{limit}", MANY)
    assert truncated(crowd) == ()
    monkeypatch.setattr(f"dura.monitor.problems.find_candidates.{limit}", MANY - 1)
    assert truncated(crowd) == ("holdups",)


def test_more_long_runs_than_are_read_say_so(site):
    for _ in range(3 * MANY):
        site.engine.spawn_task(name="long", params=None)
        claim(site, 9000)
    assert truncated(site) == ()
    site.clock.advance(100)
    assert truncated(site) == ("holdups",)


@pytest.mark.parametrize(
    ("earlier", "healthy", "hung"),
    [
        ([1200] * 7, 3000, 4500),
        ([1200], 12_000, 16_000),
        ([100, 200, 300, 400, 600, 800, 1200], 6000, 16_000),
    ],
    ids=["steady", "too few to tell", "varying widely"],
)
def test_a_rare_long_task_is_judged_by_its_series_when_its_predecessors_are_not_read(
    site, earlier, healthy, hung
):
    now, ran = site.clock().timestamp(), Durations()
    for seconds in earlier:
        ran.add(seconds)
    yesterday = Period(now - 86_460, now - 86_400, completed=len(earlier), ran=ran)
    site.engine.database.write(lambda tx: replace_periods(tx, "backup", [], [yesterday]))
    task_id = site.engine.spawn_task(name="backup", params=None).task_id
    claim(site, 20_000)
    for seconds, cause in ((healthy, "running"), (hung - healthy, "hung")):
        site.clock.advance(seconds)
        assert site.page(task_id).why[-1].cause == cause
