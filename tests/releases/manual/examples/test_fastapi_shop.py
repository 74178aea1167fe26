"""The shop on a file, through aiosqlite."""

from contextlib import closing

import pytest

from docs.examples.shop_customers import check_orders_through_restarts
from docs.support.pytest_runs import run_pytest
from dura import DurableEngine
from releases.manual.manuals import manuals

pytestmark = pytest.mark.slow

manual = manuals("examples/fastapi_shop/")


def test_its_own_tests_pass_and_leave_its_database_alone(examples):
    shop = examples / "fastapi_shop"
    with closing(DurableEngine(shop / "shop.db")) as real:
        real.spawn_task(name="ship", params={"order_id": "0" * 32, "parcels": 1})
    before = {file.name: file.read_bytes() for file in shop.glob("shop.db*") if file.is_file()}
    run_pytest(shop)
    assert {file.name: file.read_bytes() for file in shop.glob("shop.db*") if file.is_file()} == before


@pytest.mark.crash
@pytest.mark.posix(reason="sends SIGTERM to uvicorn")
def test_each_committed_order_has_one_task_and_no_request_fails(examples, tmp_path):
    check_orders_through_restarts(examples / "fastapi_shop", tmp_path / "shop.db", tmp_path)
