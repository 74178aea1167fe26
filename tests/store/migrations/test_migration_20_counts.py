"""Migration 20 stops counting the tasks that a requeue has replaced as failures."""

from pathlib import Path

import pytest

from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, add_task, insert, upgraded
from support.stores.stores import rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]


def test_a_replaced_task_leaves_the_counters_of_failures(path):
    is_file = isinstance(path, Path)
    restore(f"store-2.13.0{'' if is_file else '-postgres'}", path)
    ending = '{"state":"failed","reason":{},"undone":true,"replaced_by":"other"}'
    add_task(path, "replaced", {"type": "Outage"}, ending=ending, acknowledged_run="replaced-1")
    add_task(path, "with-undo-left", {"type": "Outage"}, ending=ending)
    add_task(path, "failed", {"type": "Outage"})
    counted = {
        "error": "Outage",
        "task_name": "added",
        "first_at": EARLIER,
        "last_at": EARLIER,
        "last_run": "",
    }
    for period in ("", EARLIER[:16]):
        if is_file:
            insert(path, "failure_counts", period=period, tasks=3, attempts=3, **counted)
        else:
            for shard in range(3):
                insert(
                    path, "failure_count_shards", period=period, tasks=1, attempts=1, shard=shard, **counted
                )
    with upgraded(path) as engine:
        assert list(engine.check()) == []
    assert rows(path, "SELECT tasks, attempts FROM failure_counts WHERE error = 'Outage'") == [(2, 3)] * 2
    by_state = rows(path, "SELECT state, tasks FROM dura_counts WHERE task_name = 'added'")
    assert dict(by_state) == {"failed": 2, "replaced": 1}
