"""Finds pools that take the same tasks with different code, or for different applications."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dura.records.pools import MixedCode, PoolRow, taking_tasks
from dura.store.queries.pools import task_origins
from dura.store.queries.read_transaction import ReadTransaction


class CodeComparison:
    """Keeps its result until other pools take tasks, since definitions are large and never change."""

    def __init__(self) -> None:
        self._pool_ids: list[str] = []
        self._found: tuple[MixedCode, ...] = ()

    def mixed(self, tx: ReadTransaction, pools: Sequence[PoolRow]) -> tuple[MixedCode, ...]:
        """Return the disagreements among these pools, of which the newest comes first."""
        by_id = {pool.pool_id: pool for pool in taking_tasks(pools)}
        if list(by_id) != self._pool_ids:
            self._found = tuple(_compare(tx, by_id)) if len(by_id) > 1 else ()
            self._pool_ids = [] if tx.truncated else list(by_id)
        return self._found


def _compare(tx: ReadTransaction, by_id: dict[str, PoolRow]) -> Iterator[MixedCode]:
    """Compare each group of like pools with the later groups, up to the first that differs."""
    groups = task_origins(tx, list(reversed(by_id.values())))
    for place, (earlier, ours) in enumerate(groups):
        for later, theirs in groups[place + 1 :]:
            if earlier[0].queues is not None and not any(map(later[0].serves, earlier[0].queues)):
                continue
            both = {name: (ours[name], theirs[name]) for name in sorted(ours.keys() & theirs.keys())}
            apps = {
                name: (a.app, b.app) for name, (a, b) in both.items() if a.app and b.app and a.app != b.app
            }
            code = [
                name for name, (a, b) in both.items() if any(b.code.get(k, v) != v for k, v in a.code.items())
            ]
            if apps or code:
                yield MixedCode(
                    task_names=tuple(apps or code),
                    earlier=earlier,
                    later=later,
                    apps=next(iter(apps.values()), None),
                )
                break
