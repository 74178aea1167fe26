"""Migration 20 records the step in which each spawn was made."""

from pathlib import Path

import pytest

from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, add_task, insert, upgrade
from support.stores.stores import rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]

STEPS_OF_SPAWNS = {
    "in notify: mail": "notify",
    "in notify: mail #2": "notify",
    "in notify: warehouse: ship": "notify: warehouse",
    "in notify: order: 7": "notify",
    "in pack: box: label": "pack: box",
    "in interrupted: mail": "interrupted",
    "mail": None,
}


def test_a_spawn_belongs_to_the_longest_step_that_fits_its_name(path):
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)
    add_task(path, "parent", "completed")
    add_task(path, "child", "completed")
    of_parent = {"task_id": "parent", "updated_at": EARLIER}
    for step in ("notify", "notify: warehouse", "pack"):
        insert(path, "checkpoints", checkpoint_name=step, state="null", **of_parent)
    insert(path, "step_attempts", task_id="parent", step_name="pack: box", failures=1)
    for name in STEPS_OF_SPAWNS:
        spawn = {"state": '"child"', "kind": "step_spawn", "child_id": "child"}
        insert(path, "checkpoints", checkpoint_name=name, **spawn, **of_parent)
    upgrade(path)
    sql = "SELECT checkpoint_name, in_step FROM checkpoints WHERE child_id = 'child'"
    assert dict(rows(path, sql)) == STEPS_OF_SPAWNS
