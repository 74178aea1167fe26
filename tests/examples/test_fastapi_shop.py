"""The shop on a file, through aiosqlite."""

import shutil

import pytest

from docs.test_programs import run_pytest
from examples.shop_customers import EXAMPLE, check_orders_through_restarts


def test_its_own_tests_pass_and_leave_its_database_alone(tmp_path):
    for file in EXAMPLE.glob("*.py"):
        shutil.copy(file, tmp_path)
    run_pytest(tmp_path)
    assert not (tmp_path / "shop.db").exists()


@pytest.mark.crash
@pytest.mark.posix(reason="sends SIGTERM to uvicorn")
def test_each_committed_order_has_one_task_and_no_request_fails(tmp_path):
    check_orders_through_restarts(tmp_path / "shop.db", tmp_path)
