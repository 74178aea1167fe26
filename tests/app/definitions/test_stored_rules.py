"""A task gets every field of `Rules` from its definition, however it comes about."""

import pytest

from dura import AsyncContext, Debounce, GiveUp, Limit, Notice
from dura.base.clock import seconds_between
from dura.retry import MAX_CRASHES
from dura.store.spawning.new_task import Rules
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

pytestmark = both_kinds

LIMIT = Limit("search", 3, only_running=True)
OPTIONS = {"limit": LIMIT, "deadline": 7200}
STORED = {
    "undoes": 1,
    "max_reclaims": MAX_CRASHES,
    "deadline_seconds": 7200,
    "limit_key": "search",
    "limit_count": 3,
    "limit_only_running": 1,
}
BURST = Debounce("index", 30)
NOTICE = Notice(kind="failure", task_id="t", name="order", queue="default")


@pytest.fixture
def deploy(app, kind):
    """Defines the task `index` anew. It has an undo step, and sleeps for an hour."""

    def deploy(**options):
        app.tasks.pop("index", None)

        @task_of(app, kind, **options)
        async def index(ctx: AsyncContext, notice: Notice = NOTICE) -> None:
            ctx.on_failure("undo", lambda: None)
            await ctx.sleep("rest", 3600)

        return index

    return deploy


def stored(app):
    """The rules of the only `index` that is live."""
    columns = [field for field in Rules._fields if field != "deadline_seconds"]
    [(spawned_at, deadline, *values)] = rows(
        app.engine.db_path,
        f"SELECT enqueue_at, deadline_at, {', '.join(columns)} FROM tasks WHERE task_name = 'index' AND terminal_at IS NULL",
    )
    return dict(
        zip(columns, values, strict=True), deadline_seconds=deadline and seconds_between(spawned_at, deadline)
    )


def spawn(app, deploy, sandbox):
    deploy(**OPTIONS).spawn()


def spawn_by_name(app, deploy, sandbox):
    deploy(**OPTIONS)
    app.engine.spawn_task(name="index", params={})
    sandbox.drain()


def schedule(app, deploy, sandbox):
    app.schedule("often", 600, deploy(**OPTIONS))
    app.engine.pause_queue("default")  # A worker would add a limit that is missing.
    sandbox.advance(600)


def notice(app, deploy, sandbox):
    app.on_failure(deploy(**OPTIONS))

    @app.task
    def order() -> None:
        raise GiveUp("sold out")

    order.spawn()
    sandbox.drain()


def merged_spawn(app, deploy, sandbox):
    app.task(name="index", debounce=BURST, deadline=60)(lambda: None).spawn()
    assert not deploy(debounce=BURST, **OPTIONS).spawn().created


def rerun(app, deploy, sandbox):
    old = deploy(limit=Limit("former", 1), deadline=60).spawn()
    old.cancel()
    deploy(**OPTIONS)
    app.engine.rerun_task(old.task_id)
    sandbox.drain()


def replacement(app, deploy, sandbox):
    old = deploy(**OPTIONS).spawn()
    sandbox.drain()
    old.cancel()
    sandbox.drain()
    assert app.engine.requeue_task(old.task_id).task_id != old.task_id


def limit_added_later(app, deploy, sandbox):
    deploy(**OPTIONS | {"limit": None}).spawn()
    deploy(**OPTIONS)
    sandbox.drain()


@pytest.mark.parametrize(
    "way", [spawn, spawn_by_name, schedule, notice, merged_spawn, rerun, replacement, limit_added_later]
)
def test_a_task_has_every_rule_of_its_definition(app, deploy, sandbox, way):
    assert all(STORED.get(field) for field in Rules._fields), "set the new rule in OPTIONS and in STORED"
    way(app, deploy, sandbox)
    # A requeue removes the deadline.
    assert stored(app) == (STORED | {"deadline_seconds": None} if way is replacement else STORED)


@pytest.mark.parametrize("option", OPTIONS)
def test_a_spawn_by_name_gets_a_rule_that_is_the_only_one(app, deploy, sandbox, option):
    index = deploy(**{option: OPTIONS[option]})
    app.engine.spawn_task(name="index", params={})
    sandbox.drain()
    assert index.definition.has_own_rules
    assert stored(app) == index.definition.rules((), {})._asdict()


@pytest.mark.parametrize("later", [None, Limit("search", 3)])
def test_a_merged_spawn_also_removes_rules(app, deploy, later):
    deploy(debounce=BURST, **OPTIONS).spawn()
    index = deploy(debounce=BURST, limit=later)
    index.spawn()
    assert stored(app) == index.definition.rules((), {})._asdict()


def test_a_merged_task_that_is_due_keeps_its_way_of_holding_a_slot(app, deploy, sandbox):
    app.engine.pause_queue("default")
    deploy(debounce=BURST, limit=Limit("search", 1)).spawn()
    sandbox.advance(30)
    assert not deploy(debounce=BURST, limit=LIMIT).spawn().created
    assert (stored(app)["limit_count"], stored(app)["limit_only_running"]) == (3, None)
