"""The shop on a file, through aiosqlite."""

import shutil
from contextlib import closing

import pytest

from docs.pytest_runs import run_pytest
from dura import DurableEngine
from examples.shop_customers import EXAMPLE, check_orders_through_restarts


def test_its_own_tests_pass_and_leave_its_database_alone(tmp_path):
    for file in [*EXAMPLE.glob("*.py"), EXAMPLE / "pytest.ini"]:
        shutil.copy(file, tmp_path)
    with closing(DurableEngine(tmp_path / "shop.db")) as real:
        real.spawn_task(name="ship", params={"order_id": "0" * 32, "parcels": 1})
    before = {file.name: file.read_bytes() for file in tmp_path.glob("shop.db*") if file.is_file()}
    run_pytest(tmp_path)
    assert {file.name: file.read_bytes() for file in tmp_path.glob("shop.db*") if file.is_file()} == before


@pytest.mark.crash
@pytest.mark.posix(reason="sends SIGTERM to uvicorn")
def test_each_committed_order_has_one_task_and_no_request_fails(tmp_path):
    check_orders_through_restarts(tmp_path / "shop.db", tmp_path)
