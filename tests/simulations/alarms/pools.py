"""The simulated pools. Each has a real row in the store, and lives as long as its real lock is held."""

from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from dura.store.claims.pool_registry import PoolFacts, register
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from simulations.alarms.workloads import BATCH


@dataclass(frozen=True, kw_only=True)
class Pool:
    workers: tuple[str, ...]
    facts: PoolFacts
    lock: ExitStack


class Pools:
    """The pools of one simulation. `inherited` are those of the history from which it continues."""

    def __init__(self, engine, workload, inherited=()):
        self.serving = list(inherited)
        """The pools that take tasks, the newest last."""
        self._engine, self._started = engine, []
        self._handlers = dict.fromkeys([BATCH, *(job.name for job in workload.jobs)], lambda *_: None)

    def start(self, size):
        lock, held = self._engine.database.pool_lock(), ExitStack()
        held.callback(lock.release)
        workers = tuple(f"host:1:worker_{number}{lock.suffix}" for number in range(size))
        options = PoolState(engine=self._engine, handlers=self._handlers)
        registration = Registration(options, workers, lock.suffix)
        registration.start()
        pool = Pool(workers=workers, facts=registration._facts, lock=held)
        self.serving.append(pool)
        self._started.append(pool)
        return pool

    def workers(self):
        return [worker for pool in self.serving for worker in pool.workers]

    def kill(self, count):
        """Kill the newest pools. An inherited pool is then dead in all later simulations too."""
        for _ in range(min(count, len(self.serving))):
            self.serving.pop().lock.close()

    def begin_drain(self, pool):
        self.serving.remove(pool)
        self._register(pool, self._engine.database.now(), stopped=False)

    def end_drain(self, pool, began_at):
        self._register(pool, began_at, stopped=True)
        # Later simulations need the lock of an inherited pool. Its row says that it has stopped.
        if pool in self._started:
            pool.lock.close()

    def close(self):
        for pool in self._started:
            pool.lock.close()

    def _register(self, pool, began_at, *, stopped):
        # The registration of an inherited pool belongs to an engine that is closed.
        facts = pool.facts._replace(draining_at=began_at, stop_asked_at=began_at)
        self._engine.database.write(partial(register, pool=facts, stopped=stopped))
