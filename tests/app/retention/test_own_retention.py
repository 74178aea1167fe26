"""Tasks with a retention of their own, and the children that a restart passes on."""

import json
from datetime import timedelta
from itertools import count
from typing import Any

import pytest

from dura import Context, Dura, DurableEngine, InvalidValue
from dura.app import start_pools
from dura.app.periodic_jobs import Cleaner
from dura.monitor import Monitor
from dura.records import Want
from dura.store.maintenance import delete_expired, delete_in_batches
from dura.store.spawning.task_rules import Change, write
from dura.testing import Sandbox
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, dump, rows

HOUR, DAY = 3_600, 86_400


def deploy(engine: DurableEngine, tasks: dict[str, dict[str, Any]], **options: Any) -> Dura:
    app = Dura(engine.db_path, **options)
    app.use(engine)
    for name, own in tasks.items():
        app.task(name=name, **own)(lambda: None)
    app.register_rules()
    return app


def end(engine: DurableEngine, name: str, state: str = "cancelled") -> None:
    task = engine.spawn_task(name=name, params={})
    if state == "cancelled":
        engine.cancel_task(task.task_id)
        return
    assert engine.claim_task(worker_id="w") is not None
    if state == "failed":
        engine.fail_run(run_id=task.run_id, reason={}, retryable=False)
    else:
        engine.complete_run(run_id=task.run_id)


def names(path: Address) -> list[str]:
    return [name for (name,) in rows(path, "SELECT task_name FROM tasks ORDER BY 1")]


def turn(app: Dura) -> list[str]:
    cleaner = start_pools.cleaner_of(app)
    assert cleaner is not None
    cleaner.turn(bool)
    assert not cleaner.has_work()
    return names(app.engine.db_path)


@pytest.mark.parametrize(
    ("of_app", "own", "usual", "failed"),
    [
        ({}, {"retention": "2d"}, 2, 2),
        ({}, {"failure_retention": "2d"}, None, 2),
        ({"failure_retention": "2d"}, {}, None, 2),
        ({"retention": "4d"}, {"retention": "2d"}, 2, 2),
        ({"retention": "2d"}, {"retention": "4d", "failure_retention": "1d"}, 4, 1),
        ({"retention": "2d", "failure_retention": "4d"}, {}, 2, 4),
        ({"retention": "2d", "failure_retention": "4d"}, {"retention": "1d"}, 1, 4),
        ({"retention": "1d", "failure_retention": "2d"}, {"retention": "4d"}, 4, 4),
    ],
)
def test_each_task_stays_for_the_retention_of_its_state(
    engine: DurableEngine,
    clock: ManualClock,
    of_app: dict[str, Any],
    own: dict[str, Any],
    usual: int | None,
    failed: int,
) -> None:
    for state in ("completed", "failed", "cancelled"):
        end(engine, "job", state)
    app = deploy(engine, {"job": own}, **of_app)
    clock.advance(1)
    for day in range(1, 6):
        clock.advance(DAY)
        turn(app)
        left = {"completed", "cancelled"} if usual is None or day < usual else set()
        assert engine.task_counts_by_state().keys() == left | ({"failed"} if day < failed else set())


def test_a_cleanup_on_request_keeps_longer_retentions_and_ignores_shorter_ones(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    tasks = {"order": {"retention": "10y", "was": "purchase"}, "beat": {"retention": "1h"}, "mail": {}}
    deploy(engine, tasks, failure_retention="90d")
    for name in ("order", "purchase", "beat", "mail"):
        end(engine, name)
    end(engine, "mail", "failed")
    clock.advance(2 * DAY)
    assert engine.cleanup() == 0
    clock.advance(30 * DAY)
    with Monitor(path, clock=clock) as monitor:
        counted = monitor.snapshot(Want(removable=engine.now())).removable
    assert counted is not None
    assert (counted.tasks, engine.cleanup(), names(path)) == (2, 2, ["mail", "order", "purchase"])
    clock.advance(3_650 * DAY)
    assert engine.cleanup() == 3


def test_another_application_follows_the_rules_and_only_their_own_removes_them(
    engine: DurableEngine, clock: ManualClock
) -> None:
    deploy(engine, {"order": {"retention": "10y"}, "beat": {"retention": "1h"}}, name="shop")
    other = deploy(engine, {"order": {}}, name="other", retention="1d")
    for name in ("order", "beat", "mail"):
        end(engine, name)
    clock.advance(2 * HOUR)
    assert turn(other) == ["mail", "order"]
    clock.advance(DAY)
    assert turn(other) == ["order"]
    deploy(engine, {"order": {}}, name="shop")
    clock.advance(1)
    end(engine, "order")
    clock.advance(2 * DAY)
    assert turn(other) == ["order"]


@pytest.mark.parametrize(
    ("before", "after", "states"),
    [
        (({}, {"retention": "10d"}), ({}, {}), {"completed", "failed", "cancelled"}),
        (({}, {"retention": "10d"}), ({"failure_retention": "1d"}, {}), {"completed", "failed", "cancelled"}),
        (({}, {"retention": "1d", "failure_retention": "10d"}), ({}, {"retention": "1d"}), {"failed"}),
        (
            ({"failure_retention": "1d"}, {"failure_retention": "10d"}),
            ({"failure_retention": "1d"}, {}),
            {"failed"},
        ),
        (({"failure_retention": "10d"}, {}), ({}, {}), {"failed"}),
        (({"failure_retention": "10d"}, {}), ({"failure_retention": "1d"}, {}), set()),
        (({}, {"retention": "10d"}), ({}, {"failure_retention": "1d"}), {"completed", "cancelled"}),
    ],
)
def test_a_removed_retention_keeps_the_tasks_that_have_ended_and_no_later_ones(
    engine: DurableEngine, path: Address, clock: ManualClock, before: Any, after: Any, states: set[str]
) -> None:
    for of_app, own in (before, after):
        app = deploy(engine, {"job": own}, retention="1d", **of_app)
        clock.advance(1)
        for state in ("completed", "failed", "cancelled"):
            end(engine, "job", state)
    stored = dump(path)
    app.register_rules()
    assert dump(path) == stored
    clock.advance(2 * DAY)
    with Monitor(path, clock=clock) as monitor:
        counted = monitor.snapshot(Want(removable=engine.now())).removable
    assert counted is not None
    assert counted.tasks == 6 - len(states)
    turn(app)
    assert engine.task_counts_by_state() == dict.fromkeys(states, 1)
    clock.advance(7 * DAY)
    assert (len(turn(app)), engine.cleanup(timedelta(0))) == (len(states), 0)
    clock.advance(2 * DAY)
    assert turn(app) == []


def test_tasks_that_were_spared_after_a_retention_was_removed_go_before_those_that_it_keeps(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    deploy(engine, {"order": {"retention": "10y"}})
    end(engine, "order", "completed")
    kept = rows(path, "SELECT task_id FROM tasks")
    app = deploy(engine, {"order": {}, "beat": {"retention": "1h"}}, retention="5d")
    clock.advance(1)
    for name in ("order", "beat"):
        end(engine, name, "completed")
    clock.advance(DAY)
    assert turn(app) == ["order", "order"]
    clock.advance(5 * DAY)
    assert (turn(app), rows(path, "SELECT task_id FROM tasks")) == (["order"], kept)
    assert turn(deploy(engine, {"order": {"retention": "1d"}})) == []


def test_a_short_retention_that_is_removed_removes_nothing_more(
    engine: DurableEngine, clock: ManualClock
) -> None:
    deploy(engine, {"order": {"retention": "1h"}})
    end(engine, "order")
    app = deploy(engine, {"order": {}}, retention="1y")
    clock.advance(DAY)
    assert turn(app) == ["order"]


def test_a_rule_of_an_earlier_release_keeps_its_tasks_when_it_is_removed(
    engine: DurableEngine, clock: ManualClock
) -> None:
    options = ["failure_retention", "retention"]  # The upgrade adds these to such a rule.
    rule = json.dumps(
        {"app": "shop", "retention": 5.0 * DAY, "failure_retention": 10.0 * DAY, "options": options}
    )
    engine.database.write(lambda tx: write(tx, Change("order", "retention", rule)))
    for state in ("completed", "failed"):
        end(engine, "order", state)
    app = deploy(engine, {"order": {}}, name="shop", retention="1h")
    for left in (2, 1, 0):
        clock.advance(4 * DAY)
        assert len(turn(app)) == left


@pytest.mark.parametrize(
    ("of_blog", "of_shop", "of_invoice", "kept"),
    [
        ({"retention": "1d"}, {}, {}, 2),
        ({"retention": "1d"}, {"retention": "3d"}, {}, 2),
        ({"retention": "1d"}, {}, {"failure_retention": "1d"}, 1),
        ({"failure_retention": "1d"}, {"retention": "3d"}, {}, 2),
        ({"retention": "1d"}, {"retention": "1d"}, {}, 0),
        ({"retention": "1d"}, {}, {"retention": "1d"}, 0),
        ({"retention": "1d"}, {"name": "blog"}, {}, 2),
    ],
)
def test_a_pool_keeps_another_applications_tasks_as_long_as_that_application_does(
    engine: DurableEngine,
    clock: ManualClock,
    of_blog: dict[str, Any],
    of_shop: dict[str, Any],
    of_invoice: dict[str, Any],
    kept: int,
) -> None:
    blog = deploy(engine, {"post": {}}, name="blog", **of_blog)
    deploy(engine, {"invoice": of_invoice}, **{"name": "shop"} | of_shop)
    for name, state in (("invoice", "completed"), ("invoice", "failed"), ("post", "failed")):
        end(engine, name, state)
    clock.advance(2 * DAY)
    assert turn(blog) == ["invoice"] * kept


def test_events_stay_as_long_as_another_application_keeps_its_tasks(
    engine: DurableEngine, clock: ManualClock, path: Address
) -> None:
    deploy(engine, {"invoice": {}}, name="shop", retention="3d")
    blog = deploy(engine, {"post": {}}, name="blog", retention="1d")
    engine.emit_event(event_name="paid")
    for left in (1, 0):
        clock.advance(2 * DAY)
        turn(blog)
        assert len(rows(path, "SELECT 1 FROM events")) == left


def test_tasks_that_have_left_the_code_are_still_removed(engine: DurableEngine, clock: ManualClock) -> None:
    deploy(engine, {"post": {}, "digest": {}}, name="blog", retention="1d")
    end(engine, "digest")
    clock.advance(2 * DAY)
    assert turn(deploy(engine, {"post": {}}, name="blog", retention="1d")) == []


def test_a_shortened_retention_reaches_the_tasks_that_were_spared(
    engine: DurableEngine, clock: ManualClock
) -> None:
    app = deploy(engine, {"order": {"retention": "10y"}}, retention="1h")
    end(engine, "order")
    end(engine, "beat")
    clock.advance(2 * DAY)
    assert turn(app) == ["order"]
    assert turn(deploy(engine, {"order": {"retention": "1d"}}, retention="1h")) == []


def test_tasks_that_stay_are_not_read_again(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one task to a transaction, the calls of `stopped` count the tasks that a cleanup reads."""
    monkeypatch.setattr(delete_in_batches, "BATCH", 1)
    monkeypatch.setattr(delete_expired, "_TASKS_PER_SCAN", 5)
    app = deploy(engine, {"order": {}, "beat": {"retention": "1h"}})

    def effort(orders: int) -> int:
        for _ in range(orders):
            end(engine, "order")
        clock.advance(2 * HOUR)
        turn(app)
        end(engine, "beat")
        clock.advance(2 * HOUR)
        calls = count(1)
        assert Cleaner(engine, None).clean(lambda: not next(calls)) == 1
        return next(calls)

    assert effort(30) < 15
    before = dump(path)
    clock.advance(DAY)
    turn(app)
    assert dump(path) == before


def test_tasks_that_end_after_the_clock_was_set_back_are_removed(
    engine: DurableEngine, clock: ManualClock
) -> None:
    app = deploy(engine, {"beat": {"retention": "1h"}})
    end(engine, "beat")
    clock.advance(365 * DAY)
    assert turn(app) == []
    clock.advance(-364 * DAY)
    end(engine, "beat")
    clock.advance(2 * HOUR)
    assert turn(app) == []


def test_a_damaged_rule_keeps_its_tasks(engine: DurableEngine, clock: ManualClock) -> None:
    engine.database.write(lambda tx: write(tx, Change("order", "retention", "[]")))
    end(engine, "order")
    clock.advance(100 * DAY)
    assert engine.cleanup() == 0
    deploy(engine, {"order": {}})
    assert engine.cleanup() == 1


def test_workers_apply_the_retention_of_a_task_and_its_history_stays(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    app = deploy(engine, {"beat": {"retention": "1h"}, "order": {}})
    end(engine, "beat", "completed")
    end(engine, "order", "completed")
    clock.advance(2 * HOUR)
    with app.workers(1):
        wait_until(lambda: names(path) == ["order"])
    assert rows(path, "SELECT completed, failed FROM dura_removed_counts WHERE seconds = 3600") == [(1, 0)]


def test_a_needed_child_outlives_its_retention_and_goes_when_its_parent_has_completed(
    sandbox: Sandbox, app: Dura
) -> None:
    @app.task(retention="1h")
    def child() -> int:
        return 7

    @app.task
    def parent(ctx: Context) -> int:
        handle = child.spawn()
        ctx.sleep("long", 10 * DAY)
        return handle.result()

    handle = parent.spawn()
    sandbox.advance(days=5)
    app.engine.cleanup(timedelta(0))
    sandbox.advance(days=6)
    assert (handle.result(), names(app.engine.db_path)) == (7, ["parent"])


@pytest.mark.parametrize("is_found_by_key", [False, True])
def test_a_restart_keeps_only_the_children_that_it_passes_on(
    sandbox: Sandbox, app: Dura, done: list[object], is_found_by_key: bool
) -> None:
    @app.task
    def usage(month: int) -> int:
        return month

    @app.task
    def account(ctx: Context, month: int, earlier: list[str]) -> None:
        handle = usage.options(key=f"usage {month}").spawn(month)
        ctx.sleep("month", 30 * DAY)
        for task_id in earlier:
            ctx.step("bill", done.append, usage.handle(task_id).result())
        ctx.restart(month + 1, [handle.task_id])

    if is_found_by_key:
        usage.options(key="usage 0").spawn(0)
    account.spawn(0, [])
    for _ in range(4):
        sandbox.advance(days=30, seconds=1)
        app.engine.cleanup(timedelta(0))
    assert (done, names(app.engine.db_path)) == ([0, 1, 2], ["account", "usage", "usage"])


@pytest.mark.parametrize("option", ["retention", "failure_retention"])
@pytest.mark.parametrize("wrong", [30, 0, "long"])
def test_a_retention_that_cannot_be_meant_is_refused(option: str, wrong: Any) -> None:
    with pytest.raises(InvalidValue, match=f"^{option}"):
        Dura("app.db").task(name="job", **{option: wrong})(lambda: None)
    with pytest.raises(InvalidValue, match=f"^{option}"):
        Dura("app.db", **{option: wrong})
