"""Finds pools that take the same tasks with different code, or for different applications."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dura.db.reading import ReadTransaction
from dura.records.pools import MixedCode, PoolRow, taking_tasks
from dura.store.queries.pools import task_origins


class CodeComparison:
    """Compares the code of the pools.

    The result is cached until a different set of pools takes tasks, since a pool's definitions are large and
    never change.
    """

    _pool_ids: tuple[str, ...] = ()
    _found: tuple[MixedCode, ...] = ()

    def mixed(self, tx: ReadTransaction, pools: Sequence[PoolRow]) -> tuple[MixedCode, ...]:
        """Return the disagreements among these pools. `pools` must have the newest pool first."""
        taking = taking_tasks(reversed(pools))
        if (ids := tuple(pool.pool_id for pool in taking)) != self._pool_ids:
            self._found = tuple(_compare(tx, taking)) if len(ids) > 1 else ()
            self._pool_ids = () if tx.truncated else ids
        return self._found


def _compare(tx: ReadTransaction, pools: Sequence[PoolRow]) -> Iterator[MixedCode]:
    """Group the pools by their definitions and queues, and compare each group with the later groups.

    A fact that one of the pools has not registered never counts as a difference.
    """
    sql = "SELECT pool_id, definitions FROM dura_pools WHERE pool_id = ?"
    stored = {row[0]: row[1] for row in tx.rows_for_each(sql, [(pool.pool_id,) for pool in pools])}
    like: defaultdict[tuple[str | None, object], tuple[PoolRow, ...]] = defaultdict(tuple)
    for pool in pools:
        like[stored.get(pool.pool_id), pool.queues] += (pool,)
    groups = [(group, task_origins(text)) for (text, _), group in like.items() if len(like) > 1]
    for place, (earlier, ours) in enumerate(groups):
        for later, theirs in groups[place + 1 :]:
            both = [(name, *ours[name], *theirs[name]) for name in sorted(ours.keys() & theirs.keys())]
            apps = {name: (app, other) for name, app, _, other, _ in both if "" != app != other != ""}
            code = [name for name, _, one, _, other in both if one.keys() == other.keys() and one != other]
            queues = earlier[0].queues
            if (names := tuple(apps or code)) and (queues is None or any(map(later[0].serves, queues))):
                yield MixedCode(task_names=names, earlier=earlier, later=later, apps=apps.get(names[0]))
                break
