"""A schedule that a deploy removes leaves a trace."""

from contextlib import ExitStack, closing

import pytest

from dura import Dura, Every
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import AuditQuery, Want
from support.processes.waiting import wait_until
from support.stores.pools import hurry, seen


@pytest.fixture
def deploy(engine, path, monkeypatch):
    """Starts a pool whose code has these schedules. Returns its application, and what stops it."""
    hurry(monkeypatch)
    with ExitStack() as all_pools:

        def start(*names):
            app = Dura(str(path), name="shop")
            app.use(engine)
            save = app.task(name="save")(lambda: None)
            for name in names:
                app.schedule(name, Every(7 * 86_400), save)
            before, pool = len(seen(engine, Want(pools=True)).pools), ExitStack()
            all_pools.enter_context(closing(pool)).enter_context(app.workers())
            wait_until(lambda: len(seen(engine, Want(pools=True)).pools) > before)
            return app, pool.close

        yield start


def found(engine, clock, **more):
    return problems(seen(engine, with_verdict(Want(**more))), clock())


def test_the_audit_says_which_pool_has_removed_a_schedule(deploy, engine):
    deploy("ping", "backup")
    deploy("ping")
    deploy("ping")
    [entry] = seen(engine, Want(audit_query=AuditQuery())).audit_page.entries
    assert (entry.action, entry.target) == ("delete-schedule", "backup")
    assert entry.actor.startswith("pool ")
    assert entry.reason == "the code of application shop no longer declares it"


def test_a_removed_schedule_is_a_problem_while_a_pool_has_it(deploy, engine, clock):
    _, stop = deploy("ping", "backup")
    deploy("ping")
    assert [each.severity for each in found(engine, clock)] == ["notice"], "a rolling deploy is no alarm"
    clock.advance(600)
    [problem] = found(engine, clock)
    assert (problem.kind, problem.severity) == ("schedule_unserved", "warning")
    assert plain(problem.text).startswith("schedule backup will not run: it was removed, but worker ")
    stop()
    wait_until(lambda: found(engine, clock) == [])


def test_restarting_the_pool_that_has_it_brings_it_back(deploy, engine, clock):
    _, stop = deploy("ping", "backup")
    deploy("ping")
    stop()
    deploy("ping", "backup")
    clock.advance(600)
    assert found(engine, clock) == []
    assert found(engine, clock, schedules_like="ping") == [], "a schedule that is not listed is not missing"


def test_a_schedule_that_the_code_makes_after_the_start_is_served(deploy, engine, clock):
    app, _ = deploy("ping")
    app.schedule("late", Every(7 * 86_400), app.tasks["save"])
    wait_until(lambda: len(seen(engine, Want(schedules=True)).schedules) == 2)
    wait_until(lambda: found(engine, clock) == [])


def test_a_renamed_schedule_is_not_listed_under_its_old_name(deploy, engine, clock):
    deploy("backup")[1]()
    deploy("nightly-backup")
    assert [row.name for row in seen(engine, Want(schedules=True)).schedules] == ["nightly-backup"]
    wait_until(lambda: found(engine, clock) == [])


def test_the_last_schedule_stays_after_a_deploy_without_it_until_it_is_deleted(deploy, engine, clock):
    deploy("backup")[1]()
    deploy()
    wait_until(lambda: found(engine, clock))
    [problem] = found(engine, clock)
    assert problem.advice.endswith("or delete it with `dura schedule PATH delete NAME`")
    engine.delete_schedule("backup", actor="ann")
    assert found(engine, clock) == []
