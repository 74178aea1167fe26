"""The versions of a store's schema: which one a file has, and the migrations that lead to the newest.

    no tables (0) ──migrations/0002.sql──▶ 2 ──0003.sql──▶ 3 ─▶ …        dura 1.3.0 (1) ──compat_1_3_0──▶ 2

A new file gets the result of all migrations from one generated script in `newest/`, since each ALTER TABLE makes SQLite
parse the whole schema again. A test compares that script with the migrations.

The version is kept in the row `dura.schema`/`version` of the table `state`, because `user_version` belongs to the
application where it shares the file.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Final
lazy from importlib.resources import files
lazy from importlib.resources.abc import Traversable

from dura.base.reserved_names import StateNamespace
from dura.base.text.shell_quoting import quoted_path
from dura.db.tables import catalog, schema_version
from dura.db.tables.moved_marker import STORED_MARK, mark_of
from dura.errors import NotADuraStore

APPLICATION_ID: Final = 0x64757261
"""`dura` in ASCII, in the header of every file that holds nothing but a store."""


COLUMNS_1_3_0: Final = {
    "tasks": (
        "task_id task_name params state attempts max_attempts retry_strategy enqueue_at first_started_at "
        "last_attempt_run "
        "completed_payload terminal_at idempotency_key"
    ),
    "runs": (
        "run_id task_id attempt state claimed_by claim_expires_at available_at wake_event event_payload started_at "
        "completed_at failed_at result failure_reason priority"
    ),
    "checkpoints": "task_id checkpoint_name state owner_run_id updated_at",
    "events": "event_name payload emitted_at",
    "waits": "run_id step_name task_id event_name timeout_at",
    "state": "namespace key value updated_at",
}
"""The tables of the 1.3.0 release, which every later version has too. A file without them is not a store."""


VIEW: Final = "CREATE VIEW runs_state_available AS SELECT run_id, state, available_at FROM runs"
"""The store's only view. It is left over when a tool drops all tables, and does not make a file a store."""

NEWER_OR_MARKED: Final = f"{schema_version.NEWER_THAN} UNION ALL {STORED_MARK}"
"""A query that returns a row if the store has a newer schema version, or was marked by `dura copy`.

Every write runs it, because either can happen while the store is open.
"""


def store_version(connection: sqlite3.Connection, path: str) -> int:
    """Return the version of the store in a file; 0 if the file has no tables yet.

    Raises:
        NotADuraStore: It has other tables.
        StoreTooNew: A newer dura wrote it.
    """
    if not own_tables(connection):
        return 0
    refuse_newer(connection, path)  # This comes first, because a newer store may have any other tables.
    for table, columns in COLUMNS_1_3_0.items():
        if missing := _missing(connection, table, columns.split()):
            raise NotADuraStore(
                f"{path}: this SQLite file is not a dura store ({missing}). Nothing was written; check the "
                "path. To keep "
                "tasks in an application's own database, open it once with DurableEngine(path, adopt=True), or run "
                f"`dura upgrade --adopt {quoted_path(path)}`.",
                path=path,
            )
    if _missing(connection, "runs", ["claim_token"]):
        return 1
    # If somebody has emptied the table `state`, infer the version from the columns that exist.
    recorded = schema_version.recorded(connection)
    return recorded or next(
        (
            version - 1
            for version, (table, column) in catalog.ADDED_COLUMN.items()
            if _missing(connection, table, [column])
        ),
        schema_version.VERSION,
    )


def own_tables(connection: sqlite3.Connection) -> set[str]:
    """Return the names of the tables and views in a file.

    `VIEW` is left out, and so is what SQLite and Litestream make for themselves.
    """
    found = connection.execute(
        "SELECT name FROM sqlite_master WHERE type IN ('table', 'view') AND sql IS NOT ?", (VIEW,)
    )
    return {name for (name,) in found if not name.startswith(("sqlite_", "_litestream_"))}


def has_application_tables(connection: sqlite3.Connection) -> bool:
    """Whether the file has other tables than those of a store."""
    views = {name for (name,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'view'")}
    return bool(own_tables(connection) - views - catalog.IN_FILES)


def _missing(connection: sqlite3.Connection, table: str, columns: list[str]) -> str | None:
    """Return SQLite's message if the table, or one of these columns, does not exist."""
    try:
        connection.execute(f"SELECT {', '.join(columns)} FROM {table} LIMIT 0")  # noqa: S608 - constants
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        return str(error)
    return None


def refuse_newer(connection: sqlite3.Connection, path: str) -> None:
    """Refuse a store of a newer version.

    Raises:
        StoreTooNew: The store has a newer version.
    """
    version = (
        0
        if _missing(connection, "state", ["namespace", "key", "value"])
        else schema_version.recorded(connection)
    )
    if version > schema_version.VERSION:
        raise schema_version.too_new(path, version)


def refuse_write(connection: sqlite3.Connection, path: str, *, ignores_mark: bool = False) -> None:
    """Raise `StoreTooNew` or `StoreMoved`, after the query `NEWER_OR_MARKED` has returned a row."""
    refuse_newer(connection, path)
    if not ignores_mark and (mark := mark_of(connection)) is not None:
        raise mark.refusal(path)


def migrate(connection: sqlite3.Connection, version: int, *, until: int | None = None) -> None:
    """Run the statements of `migration`."""
    for statement in migration(version, until=until):
        connection.execute(statement)


def migration(version: int, *, until: int | None = None) -> Iterator[str]:
    """Yield the statements from `version`, which is 0 (no tables) or at least 2, to `until` or the newest."""
    last = until or schema_version.VERSION
    scripts = [f"migrations/{number:04}.sql" for number in range(max(version + 1, 2), last + 1)]
    if version == 0 and script_folder().joinpath(generated := f"newest/{last:04}.sql").is_file():
        scripts = [generated]
    for script in scripts:
        yield from statements(script)


def record_version(connection: sqlite3.Connection, now: str, before: int) -> None:
    """Record the newest version in the table `state`, and in the file's header unless that is the application's."""
    connection.execute(
        f"INSERT INTO state (namespace, key, value, updated_at) VALUES ('{StateNamespace.SCHEMA}', "  # noqa: S608
        "'version', ?, ?) "
        "ON CONFLICT (namespace, key) DO UPDATE SET value = excluded.value, updated_at = excluded.updated_at",
        (str(schema_version.VERSION), now),
    )
    header = [
        connection.execute(f"PRAGMA {field}").fetchone()[0] for field in ("application_id", "user_version")
    ]
    if header in ([0, 0], [APPLICATION_ID, before]) and _holds_only_a_store(connection):
        connection.execute(f"PRAGMA application_id={APPLICATION_ID}")
        connection.execute(f"PRAGMA user_version={schema_version.VERSION}")


def _holds_only_a_store(connection: sqlite3.Connection) -> bool:
    # Compare with a fresh schema, which includes the tables of any new migration.
    with closing(newest_schema()) as newest:
        return own_tables(connection) <= own_tables(newest) | catalog.IN_FILES


def statements(script: str) -> Iterator[str]:
    """Yield the statements of an SQL script, one at a time, so that they can run inside an open transaction."""
    statement = ""
    for line in script_folder().joinpath(script).read_text("utf-8").splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            yield statement
            statement = ""


def script_folder() -> Traversable:
    """Return the folder that holds `migrations` and the other SQL scripts. It may be in an archive."""
    return files("dura.db.sqlite")


def newest_schema() -> sqlite3.Connection:
    """Return a database in memory with the newest schema and no rows."""
    connection = sqlite3.connect(":memory:")
    migrate(connection, 0)
    return connection
