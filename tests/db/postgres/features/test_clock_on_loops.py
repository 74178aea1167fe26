"""An event loop does not wait for the server's time."""

import asyncio

import pytest

from dura import DurableEngine
from dura.base.clock import seconds_between
from support.postgres.proxy import Proxy

pytestmark = pytest.mark.server


@pytest.mark.parametrize(("age", "asks"), [(60, False), (7200, True)])
def test_a_loop_without_a_pool_counts_on_from_the_last_reading_for_an_hour(server, path, age, asks):
    async def now():
        return database.now()

    with Proxy(server, path) as proxy:
        database = DurableEngine(proxy.address).database
        database.now()
        then, read_at = database._time
        database._time, before = (then, read_at - age), proxy.round_trips
        passed = seconds_between(then, asyncio.run(now()))
        assert (proxy.round_trips > before, passed < age) == (asks, asks)
        database.now()
        assert proxy.round_trips > before
        database.close()
