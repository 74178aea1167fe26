"""What a pool's periodic job does with a slot that is reserved for a locked task."""

from contextlib import closing

import pytest

from dura import Dura, Limit
from dura.app import start_pools
from dura.db.concurrency.work_signal import WorkSignal
from dura.workers.background.periodic_jobs import SlotKeeper
from support.stores.stores import own_connection

pytestmark = pytest.mark.server


@pytest.mark.parametrize(
    ("end", "states"), [("commit", ["cancelled", "pending"]), ("rollback", ["pending", "sleeping"])]
)
def test_a_reserved_slot_wakes_no_worker_until_its_task_is_unlocked(engine, path, end, states):
    app, signal = Dura(path), WorkSignal()
    app.use(engine)
    job = app.task(name="job", limit=Limit("crm", 1))(lambda: None)
    holder, *line = [job.spawn() for _ in range(3)]
    keeper = SlotKeeper(start_pools.new_pool_state(app))
    with closing(own_connection(path)) as own:
        app.using(own).cancel(line[0])
        holder.cancel()
        engine.database.work_signals.append(signal)
        for _ in range(3):
            keeper.turn()
        assert signal.version == 0
        getattr(own, end)()
        keeper.turn()
    assert signal.version > 0
    assert [each.status() for each in line] == states
    assert engine.check() == ()
