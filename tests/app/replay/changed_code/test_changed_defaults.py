"""One task sees one value of a default, whatever is deployed while it waits."""

import json

import pytest

from dura import AsyncContext, Context, Debounce, Every, GiveUp
from dura.testing import UnsafeDeploy, check_deploy
from support.stores.stores import dump, rows


def deploy(app, function, **options):
    app.tasks.clear()
    return app.task(name="order", **options)(function)


def order_with(default, done, *, is_async=False):
    def order(ctx: Context, number: str, fee: int = default) -> None:
        ctx.step("charge", done.append, fee)
        ctx.sleep("trial", "1d")
        ctx.step("refund", done.append, -fee)

    async def async_order(ctx: AsyncContext, number: str, fee: int = default) -> None:
        await ctx.step("charge", done.append, fee)
        await ctx.sleep("trial", "1d")
        await ctx.step("refund", done.append, -fee)

    return async_order if is_async else order


def stored(app):
    found = rows(app.engine.db_path, "SELECT params, defaults FROM tasks ORDER BY enqueue_at, task_id")
    return [(json.loads(params), json.loads(defaults or "null")) for params, defaults in found]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("by_name", [False, True])
def test_a_task_keeps_its_default(sandbox, app, done, by_name, is_async):
    order = deploy(app, order_with(5, done, is_async=is_async))
    if by_name:
        app.engine.spawn_task(name="order", params={"number": "o1"})
    else:
        order.spawn("o1")
    sandbox.drain()
    deploy(app, order_with(9, done, is_async=is_async))
    sandbox.advance("2d")
    assert (done, stored(app)) == ([5, -5], [({"number": "o1"}, {"fee": 5})])


def test_a_new_parameter_is_stored_when_the_task_first_gets_it(sandbox, app, done):
    def first(ctx: Context, number: str) -> None:
        ctx.sleep("queue", "1h")

    deploy(app, first).spawn("o1")
    sandbox.drain()
    deploy(app, order_with(5, done))
    before = dump(app.engine.db_path)
    check_deploy(app, allow=["*"])
    assert dump(app.engine.db_path) == before
    sandbox.advance("2h")
    deploy(app, order_with(9, done))
    sandbox.advance("2d")
    assert done == [5, -5]


def test_a_parameter_may_be_removed_or_lose_its_default(sandbox, app, done):
    def old(number: str, fee: int = 5, note: str = "") -> None: ...
    def new(number: str, fee: int) -> None:
        done.append(fee)

    deploy(app, old).spawn("o1")
    deploy(app, new)
    check_deploy(app)
    sandbox.drain()
    assert done == [5]


def test_a_stored_default_that_no_longer_fits_waits_for_corrected_code(sandbox, app):
    def old(fee: str = "none") -> None: ...
    def new(fee: int = 0) -> None: ...

    handle = deploy(app, old).spawn()
    deploy(app, new)
    with pytest.raises(UnsafeDeploy, match="would be stuck"):
        check_deploy(app)
    sandbox.drain()
    assert handle.status() == "sleeping"


def test_the_function_gets_its_own_objects_and_no_secret_is_stored(sandbox, app, done):
    unset, empty = object(), []

    @app.task
    def mail(
        render=str.upper,
        subject=unset,
        tags: list[str] = empty,
        api_key: str = "k-123",
        server: str = "smtp://ann:k-123@mail",
    ) -> None:
        done.extend([render is str.upper, subject is unset, tags is empty, api_key])

    mail.spawn()
    sandbox.drain()
    assert (done, stored(app)) == ([True, True, True, "k-123"], [({}, {"tags": []})])


def test_a_parent_finds_its_child_after_the_childs_default_has_changed(sandbox, app, done):
    def deploy_both(fee):
        order = deploy(app, order_with(fee, done))

        @app.task
        def basket(ctx: Context) -> None:
            order.spawn("o1").result()

        return basket

    handle = deploy_both(5).spawn()
    sandbox.drain()
    deploy_both(9)
    sandbox.advance("2d")
    assert (handle.status(), done) == ("completed", [5, -5])


def test_a_rerun_from_a_step_keeps_the_default_and_a_whole_one_takes_todays(sandbox, app, done):
    handle = deploy(app, order_with(5, done)).spawn("o1")
    sandbox.advance("2d")
    deploy(app, order_with(9, done))
    app.engine.rerun_task(handle.task_id, from_step="refund")
    sandbox.drain()
    app.engine.rerun_task(handle.task_id)
    sandbox.advance("2d")
    assert done == [5, -5, -5, 9, -9]


def test_an_undo_step_gets_the_default_that_was_charged(sandbox, app, done):
    def with_fee(default):
        def order(ctx: Context, fee: int = default) -> None:
            ctx.on_failure("refund", done.append, -fee)
            ctx.step("charge", done.append, fee)
            ctx.sleep("packing", "1h")
            raise GiveUp("sold out")

        return order

    deploy(app, with_fee(5)).spawn()
    sandbox.drain()
    deploy(app, with_fee(9))
    sandbox.advance("2h")
    assert done == [5, -5]


def test_a_restart_with_arguments_takes_todays_default(sandbox, app, done):
    def with_fee(default):
        def order(ctx: Context, month: int, fee: int = default) -> None:
            ctx.sleep("month", "30d")
            ctx.step("bill", done.append, fee)
            ctx.restart(month + 1)

        return order

    deploy(app, with_fee(5)).spawn(1)
    sandbox.drain()
    deploy(app, with_fee(9))
    sandbox.advance("61d")
    assert done == [5, 9]


def test_the_last_spawn_of_a_burst_decides_the_defaults(sandbox, app, done):
    def with_fee(default):
        def order(fee: int = default) -> None:
            done.append(fee)

        return deploy(app, order, debounce=Debounce("all", 10))

    with_fee(5).spawn()
    with_fee(7).spawn()
    with_fee(9)
    sandbox.advance("1m")
    assert done == [7]


def test_an_added_schedule_does_not_freeze_a_default(sandbox, app, done):
    def with_fee(default):
        def order(fee: int = default) -> None:
            done.append(fee)

        return deploy(app, order)

    app.add_schedule("daily", Every("1d"), with_fee(5))
    sandbox.advance("1d")
    with_fee(9)
    sandbox.advance("1d")
    assert done == [5, 9]


@pytest.mark.parametrize("damage", ["{", "[1]"])
def test_damaged_defaults_fail_the_task_before_it_acts(sandbox, app, done, damage):
    handle = deploy(app, order_with(5, done)).spawn("o1")
    app.engine.database.write(lambda tx: tx.execute("UPDATE tasks SET defaults = ?", (damage,)))
    sandbox.drain()
    assert (handle.status(), done) == ("failed", [])
    app.engine.database.write(lambda tx: tx.execute("UPDATE tasks SET defaults = NULL"))
