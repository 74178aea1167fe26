"""A task that living workers keep losing needs a longer lease, and is not said to kill them."""

from dura import Dura
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.task.explain import task_advice
from dura.records import Want
from dura.store.claims.wake_due_runs import make_due
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.pools import seen


def test_alarm_advises_a_longer_lease_only_while_the_worker_lives(engine, path, clock):
    app = Dura(path)
    app.use(engine)

    @app.task
    def index() -> None: ...

    def alarm():
        [found] = [
            each for each in problems(seen(engine, with_verdict(Want())), clock()) if each.kind == "crashes"
        ]
        return found

    def is_taken_back():
        engine.database.write(make_due)  # It skips the run while the pool has locked it.
        return handle.status() == "pending"

    handle = index.spawn()
    # The test claims in the name of the pool's worker, so nothing renews these leases.
    with app.workers(1, queues=["other"]):
        wait_until(lambda: seen(engine, Want(pools=True)).pools)
        [pool] = seen(engine, Want(pools=True)).pools
        for _ in range(3):
            claim(engine, worker_id=pool.worker_ids[0], timeout_secs=5)
            clock.advance(6)
            wait_until(is_taken_back)
        assert alarm().sentence == "has lost its lease 3 times, but no worker has died"
        claim(engine, worker_id=pool.worker_ids[0])
        assert "dura worker --lease" in alarm().advice
        assert "dura worker --lease" in task_advice(seen(engine, Want(task_id=handle.task_id)).task, "app.db")
    assert "--lease" not in alarm().advice
