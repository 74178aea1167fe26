"""Applies a raised or removed `Limit` to the tasks that already exist. Each pool of an application does that.

A worker cannot do it at a claim, as it does for a new or lower limit, because no worker claims a task that waits
for a slot. And it is only safe once no living pool has another limit, whose code may depend on it.

So a pool whose limit is new checks the living pools until they agree, and then reads the backlog once. The store
records that, so a pool whose limits have not changed makes one read when it starts, and none afterwards.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any

from dura.app.definitions.limit_options import stored_limit
from dura.app.task import Task
from dura.db.backend import PATIENCE, Backend
from dura.store.claims.pool_registry import living_pools
from dura.store.scheduling import concurrency_limits, declared_limits
from dura.store.scheduling.declared_limits import BacklogTask, Declaration, Setting


def limits_of(tasks: Mapping[str, Task[..., ..., Any]]) -> dict[str, Setting]:
    """Return the limits that these tasks declare, by name."""
    return {name: stored_limit(task.definition.limit) for name, task in tasks.items()}


class LimitFollower:
    """Brings the backlog in line with one pool's `limits`, which are by task name."""

    def __init__(self, database: Backend, limits: Mapping[str, Setting]) -> None:
        self._database, self.limits = database, limits
        self._unsettled: dict[str, list[Declaration]] | None = None
        """The declarations of the names that still need work, with this pool's first. None before the first turn."""
        self._of_pools: dict[str, dict[str, Setting]] = {}
        """The limits of the living pools by their ids. They are read only once, since they never change."""
        self._cursors: dict[str, BacklogTask] = {}
        """The last task that was examined, for each name whose backlog has further pages."""

    def turn(self) -> float | None:
        """Work on the names whose living pools all agree. Return 0 if there is more to do at once, or else None."""
        if self._unsettled is None:
            self._unsettled = self._declare()
        if not self._unsettled:
            return None
        disputed, applied, has_more = self._disputed_names(), {}, False
        for name, declarations in self._unsettled.items():
            if name in disputed:
                self._cursors.pop(name, None)  # That pool gives its limit back to the tasks that it claims.
            elif declarations[0].is_applied or self._relax_page(name, declarations):
                applied[name] = self.limits[name]
            else:
                has_more = True
                break
        if applied:
            self._database.write(partial(declared_limits.record_applied, limits=applied), patience=PATIENCE)
            self._unsettled = {name: each for name, each in self._unsettled.items() if name not in applied}
        return 0.0 if has_more else None

    def _declare(self) -> dict[str, list[Declaration]]:
        database = self._database
        stored = database.read(declared_limits.read)
        changed = {
            name: limit
            for name, limit in self.limits.items()
            if not declared_limits.is_settled(stored.get(name, ()), limit)
        }
        if not changed:
            return {}
        return database.write(partial(declared_limits.declare, limits=changed), patience=PATIENCE)

    def _disputed_names(self) -> set[str]:
        """Return the task names for which a living pool does not declare this pool's limit."""
        pools, known, disputed = living_pools(self._database), self._of_pools, set[str]()
        self._of_pools = {}
        for pool in pools:
            theirs = known.get(pool.pool_id)
            if theirs is None:
                theirs = self._database.read(partial(declared_limits.of_pool, pool_id=pool.pool_id))
            self._of_pools[pool.pool_id] = theirs
            disputed.update(
                name
                for name in self.limits.keys() & pool.task_names
                if name not in theirs or theirs[name] != self.limits[name]
            )
        return disputed

    def _relax_page(self, name: str, declarations: list[Declaration]) -> bool:
        """Give this pool's limit to the next page of a name's backlog, and return whether that page was the last."""
        database, own = self._database, declarations[0]
        page = database.read(
            partial(declared_limits.backlog, name=name, declaration=own, after=self._cursors.get(name))
        )
        if task_ids := [task.task_id for task in page if declared_limits.is_stricter(task, declarations)]:
            relax = concurrency_limits.remove_limits
            if own.limit is not None:
                relax = partial(concurrency_limits.raise_counts, count=own.limit["count"])
            database.write(partial(relax, task_ids=task_ids), patience=PATIENCE)
        if len(page) < declared_limits.PAGE:
            return True
        self._cursors[name] = page[-1]
        return False
