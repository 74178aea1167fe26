"""A spawn by name passes no value to a parameter whose type only type checkers know."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from dura import AsyncContext, Context
from dura.testing import UnsafeDeploy, check_deploy

if TYPE_CHECKING:
    from decimal import Decimal


@dataclass
class Order:
    count: int
    discount: Decimal | None = None


@pytest.mark.parametrize("shape", ["job", "workflow", "async_workflow"])
def test_the_task_waits_until_the_advised_import_is_deployed(app, sandbox, caplog, monkeypatch, shape):
    def job(price: Decimal) -> str:
        return str(price * 2)

    def workflow(ctx: Context, price: Decimal) -> str:
        return str(price * 2)

    async def async_workflow(ctx: AsyncContext, price: Decimal) -> str:
        return str(price * 2)

    function = locals()[shape]
    task = app.task(function, name="bill")
    handle = task.handle(app.engine.spawn_task(name="bill", params={"price": "19.99"}).task_id)
    with pytest.raises(UnsafeDeploy, match="lazy import"):
        check_deploy(app)
    sandbox.advance(minutes=2)
    assert (handle.status(), "lazy import" in caplog.text) == ("sleeping", True)

    monkeypatch.setitem(globals(), "Decimal", None)  # The name is removed again after the test.
    exec("lazy from decimal import Decimal", globals())
    app.tasks.pop("bill")
    app.task(function, name="bill")
    sandbox.advance(minutes=2)
    assert handle.result() == "39.98"


@pytest.mark.parametrize(
    ("params", "waits"),
    [
        ({}, False),
        ({"price": None, "more": []}, False),
        ({"orders": [{"count": 1}, {"count": 2, "discount": None}]}, False),
        ({"orders": [{"count": 1}, {"count": 2, "discount": "0.5"}]}, True),
        ({"more": ["1.50"]}, True),
        ({"price": 0}, True),
    ],
)
def test_only_a_value_of_such_a_type_makes_the_task_wait(app, sandbox, params, waits):
    @app.task
    def bill(price: Decimal | None = None, orders: list[Order] | None = None, *more: Decimal) -> None: ...

    handle = bill.handle(app.engine.spawn_task(name="bill", params=params).task_id)
    sandbox.drain()
    assert handle.status() == ("sleeping" if waits else "completed")


def test_plain_json_that_a_program_passes_arrives_as_it_is(app, sandbox):
    @app.task
    def bill(price: Decimal) -> str:
        return str(price * 2)

    assert bill.spawn(4).result() == "8"
