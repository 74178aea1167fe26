"""An idle pool in another process starts a rescheduled task at its new time, without polling."""

from datetime import timedelta

import pytest

from dura import DurableEngine
from support.processes.waiting import wait_until
from support.stores.idle_pools import idle_pool
from support.stores.stores import Address

pytestmark = pytest.mark.server


@pytest.mark.parametrize("delay", [0, 0.3], ids=["now", "soon"])
def test_an_idle_pool_notices_an_earlier_time(store: DurableEngine, path: Address, delay: float) -> None:
    task_id = store.spawn_task(name="remind", params=None, available_after=timedelta(days=1)).task_id
    with idle_pool(path):
        store.reschedule_task(task_id, delay=delay)
        wait_until(lambda: store.get_task(task_id).state == "completed")
