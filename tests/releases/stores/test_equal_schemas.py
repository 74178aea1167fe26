"""An upgraded store has the schema of a new one, whichever variant of version 7 it had."""

from pathlib import Path

import pytest

from releases.stores.dumps import restore
from releases.stores.stored_schemas import schema_after_opening
from support.postgres.server import LocalServer
from support.stores.stores import Address, plain

pytestmark = [pytest.mark.core, pytest.mark.server]

EARLIEST_FILE = (
    "DROP INDEX tasks_children",
    "CREATE INDEX tasks_children ON tasks (parent_id, terminal_at, parent_step) WHERE parent_id IS NOT NULL",
)
EARLIEST_SERVER = (
    "DROP TABLE pool_locks",
    "DROP FUNCTION merge_counts, glob_as_like, fetch_rows, replication, are_last_children, begin_writing, lock_best_runs CASCADE",
    "CREATE FUNCTION begin_writing(integer, boolean) RETURNS text RETURN ''",
    "CREATE FUNCTION lock_best_runs(text[], bigint, integer) RETURNS text[] RETURN ARRAY['']",
    "DROP INDEX tasks_live",
    "CREATE INDEX tasks_live ON tasks (task_name, enqueue_at) WHERE terminal_at IS NULL",
    *(
        f"ALTER INDEX {index} RESET (fillfactor, deduplicate_items)"
        for index in (
            "tasks_pkey",
            "tasks_rowid_key",
            "runs_pkey",
            "runs_rowid_key",
            "runs_task_id_attempt_key",
        )
    ),
)
"""These take the last variant of version 7 back to the first."""


@pytest.mark.parametrize("variant", ["first", "last"])
def test_upgraded_store_equals_a_new_one(
    path: Address, tmp_path: Path, server: LocalServer | None, variant: str
) -> None:
    restore("store-2.1.0-dev" if server is None else "store-2.1.0-dev-postgres", path)
    if variant == "first":
        with plain(path) as store:
            for statement in EARLIEST_FILE if server is None else EARLIEST_SERVER:
                store.execute(statement)
    new = tmp_path / "new.db" if server is None else server.new_address()
    assert schema_after_opening(path) == schema_after_opening(new)
