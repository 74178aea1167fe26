"""The shop on PostgreSQL, through asyncpg."""

import re
from uuid import uuid4

import pytest

from docs.examples.shop_customers import check_orders_through_restarts
from docs.support.pages import ROOT
from support.stores.stores import rows


@pytest.mark.crash
@pytest.mark.posix(reason="sends SIGTERM to uvicorn")
def test_each_committed_order_has_one_task_and_no_request_fails(server, tmp_path):
    if server is None:
        pytest.skip("needs --postgres")
    name = f"shop_{uuid4().hex}"
    rows(server.url, f"CREATE DATABASE {name}")
    try:
        address = re.sub(r"/\w+\?", f"/{name}?", server.url, count=1)
        check_orders_through_restarts(ROOT / "examples" / "fastapi_shop", address, tmp_path)
    finally:
        rows(server.url, f"DROP DATABASE {name} WITH (FORCE)")
