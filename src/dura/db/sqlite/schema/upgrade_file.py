"""Upgrades a file of an older format in one transaction, while no other program has it open.

Every connection to a file in WAL mode holds a shared lock for as long as it is open. An exclusive lock
therefore proves that nobody else uses the store, and keeps everybody out until the commit.

The migration uses the rollback journal. With the write-ahead log, it would need more space, and could commit
although the disk has no room for the checkpoint, after which nobody could write to the store.
"""

import json
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from time import monotonic, sleep
from typing import Final

from dura.base.clock import system_clock, to_text
from dura.base.system.files.byte_range_locks import lock_holders
from dura.base.system.files.files import room
from dura.base.text.display import size
from dura.db.concurrency.pool_ids import file_name
from dura.db.sqlite import pool_liveness
from dura.db.sqlite.backup import back_up
from dura.db.sqlite.connections import execute_when_free, use_wal
from dura.db.sqlite.database import Database
from dura.db.sqlite.guards.in_use_locks import DATABASE_BYTE
from dura.db.sqlite.schema import versions
from dura.db.sqlite.schema.upgrade_lock import upgrade_lock
from dura.db.sqlite.translate_errors import folder_of, translating_errors
from dura.db.tables import catalog, schema_version
from dura.db.tables.older_workers import lease_holders, unended_pools
from dura.db.tables.task_counters import rebuild
from dura.db.tables.upgrade_rules import POLL_SECONDS, Upgrade, still_in_use
from dura.db.transaction import DueCheckTimer, Transaction
from dura.errors import DamagedValue, StoreError, StoreNeedsUpgrade
lazy from dura.db.sqlite.compat_1_3_0.upgrade import upgrade_1_3_0

_MAX_WAIT_FOR_USERS_SECONDS: Final = 3.0
"""How long others may take to close the file. Monitors, and programs that read the version, do so by themselves."""

_SPARE_BYTES: Final = 2_000_000
"""Space for new tables and indexes, and for the first writes after the upgrade."""

_CACHE_KIB: Final = 64 * 1024

_INSTRUCTIONS_BETWEEN_SIGNALS: Final = 100_000

_USED_BYTES: Final = """
    SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size
"""

_BYTES_OF_TABLES: Final = """
    SELECT sum(pgsize) FROM sqlite_master m CROSS JOIN dbstat('main', 1) s ON s.name = m.name
    WHERE m.tbl_name IN (SELECT value FROM json_each(?))
"""


def upgrade_file(database: Database, command: Upgrade | None) -> tuple[str, ...]:
    """Upgrade a store, and return a line for each change. There is none if another program was quicker.

    Raises:
        StoreNeedsUpgrade: The store is in use, too large for this caller, or too large for its disk.
    """
    path, upgrade = database.path, command or Upgrade()
    with upgrade_lock(path, upgrade), translating_errors(path):
        deadline = monotonic() + min(database.busy_seconds, _MAX_WAIT_FOR_USERS_SECONDS)
        # Each attempt has a new connection, because a failed attempt keeps a lock that blocks other programs.
        while True:
            with database.connection_for_upgrade() as connection:
                is_alone = _try_exclusive_lock(connection)
                if versions.store_version(connection, path) == schema_version.VERSION:
                    return ()
                refuse_workers(connection, path)
                if is_alone:
                    return _upgrade_alone(connection, database, upgrade)
            if monotonic() >= deadline:
                raise still_in_use(path, _processes_with_file(path))
            upgrade.stage = "waiting for other programs to close it"
            sleep(POLL_SECONDS)


def refuse_workers(connection: sqlite3.Connection, path: str) -> None:
    """Raise `StoreNeedsUpgrade` if workers use an older store. The file's lock misses a worker that has forked."""
    pools = (
        unended_pools(connection, file_name(path)) if "dura_pools" in versions.own_tables(connection) else []
    )
    locks = pool_liveness.living(path, {pool.lock_number for pool in pools if pool.lock_number})
    live = [pool.description for pool in pools if locks.get(pool.lock_number or "")]
    if users := live or lease_holders(
        connection, to_text(system_clock()), partial(pool_liveness.living, path)
    ):
        raise still_in_use(path, users)


def migrate_to_newest(
    connection: sqlite3.Connection, now: str, version: int, upgrade: Upgrade, *, recounts: bool = False
) -> tuple[str, ...]:
    """Run the migrations after `version` in the open transaction, and return a line for each change.

    Tasks and failures are counted again if the store lacks some counters, or with `recounts`.
    """
    tx = Transaction(connection, now, DueCheckTimer())
    # Failures are counted from version 6 on, but not in a file that has the triggers for dura 1.3.0.
    trigger = "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND name = 'tasks_recounted'"
    recounts |= version < 6 or bool(connection.execute(trigger).fetchall())
    report: tuple[str, ...] = (
        f"upgraded the store from schema version {version} to {schema_version.VERSION}",
    )
    if version == 1:
        upgrade.stage = "converting the tables of dura 1.3.0"
        report, version = upgrade_1_3_0(tx), 2
    statements = list(versions.migration(version))
    for number, statement in enumerate(statements, 1):
        upgrade.stage = f"step {number} of {len(statements)}"
        connection.execute(statement)
    if recounts:
        upgrade.stage = "counting its tasks"
        rebuild(tx)
    versions.record_version(connection, tx.now, version)
    return report


def _try_exclusive_lock(connection: sqlite3.Connection) -> bool:
    """Try to take the exclusive lock, which the connection then keeps between transactions."""
    connection.execute("PRAGMA schema_version").fetchall()  # Opens the log in the usual way, with its index.
    connection.execute("PRAGMA locking_mode=EXCLUSIVE")
    try:
        execute_when_free(connection, "BEGIN EXCLUSIVE", 0)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
            raise
        connection.execute("PRAGMA locking_mode=NORMAL")
        return False
    connection.execute("ROLLBACK")
    return True


def _processes_with_file(path: str) -> list[str]:
    return [
        "another connection of this process" if pid == os.getpid() else f"process {pid}"
        for pid in sorted(lock_holders(path, DATABASE_BYTE, "READ"))
    ]


def _upgrade_alone(connection: sqlite3.Connection, database: Database, upgrade: Upgrade) -> tuple[str, ...]:
    path, store_bytes = database.path, _store_bytes(connection)
    upgrade.refuse_large(path, store_bytes)
    _require_room(path, store_bytes, upgrade.backup)
    back_up(connection, path, upgrade)
    for setting in ("synchronous=EXTRA", "secure_delete=OFF", f"cache_size=-{_CACHE_KIB}"):
        connection.execute(f"PRAGMA {setting}")
    connection.execute("PRAGMA journal_mode=DELETE")
    try:
        connection.execute("BEGIN EXCLUSIVE")
        # The end of the transaction now removes the journal, and releases the lock.
        connection.execute("PRAGMA locking_mode=NORMAL")
        with _naming_causes(connection, path, upgrade):
            version = versions.store_version(connection, path)
            report = migrate_to_newest(connection, database.now(), version, upgrade)
            upgrade.stage = "committing"
            connection.execute("COMMIT")
    finally:
        # If this fails, the next program that opens the store does both.
        with suppress(sqlite3.Error, StoreError):
            connection.rollback()
            use_wal(connection, path, database.busy_seconds)
    return report


def _store_bytes(connection: sqlite3.Connection) -> int:
    """Return the size of the store, without the application's tables if this SQLite can tell them apart."""
    if versions.has_application_tables(connection):
        with suppress(sqlite3.OperationalError):  # `dbstat` is an option of SQLite's build.
            return int(connection.execute(_BYTES_OF_TABLES, (json.dumps([*catalog.IN_FILES]),)).fetchone()[0])
    return int(connection.execute(_USED_BYTES).fetchone()[0])


def _require_room(path: str, store_bytes: int, backup: str | None) -> None:
    """Refuse unless the disk can hold the journal of every page, a new copy of every table, and the backup."""
    folder, needed = folder_of(path), 2 * store_bytes + _SPARE_BYTES
    with suppress(FileNotFoundError):  # The backup reports that its folder is missing.
        if backup is not None and os.stat(folder_of(backup)).st_dev == os.stat(folder).st_dev:
            needed += os.path.getsize(path)
    free, total = room(folder)
    if total and free < needed:
        raise StoreNeedsUpgrade(
            f"{path}: an older dura wrote this store. Its upgrade needs {size(needed)} of free space in "
            f"{folder}, which has {size(free)}. Nothing was changed. Free some space, or remove ended tasks "
            "with `dura cleanup` of the older release, and try again.",
            path=path,
        )


@contextmanager
def _naming_causes(connection: sqlite3.Connection, path: str, upgrade: Upgrade) -> Iterator[None]:
    """Let Ctrl-C interrupt a long statement of the command, and give errors the advice that fits an upgrade."""
    if upgrade.is_command:
        # Python handles signals when SQLite calls it. Their exception is dropped, but ends the statement.
        connection.set_progress_handler(lambda: None, _INSTRUCTIONS_BETWEEN_SIGNALS)
    try:
        with translating_errors(path):
            yield
    except DamagedValue as error:
        cause = f" ({error.__cause__})" if error.__cause__ else ""
        raise DamagedValue(
            f"{path}: the upgrade found a damaged value{cause}, and the store keeps its older format. Run "
            "`dura check` of the older release, repair the values that it lists, and try again.",
            path=path,
        ) from error
    except StoreError as error:
        code = getattr(error.__cause__, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_INTERRUPT:
            raise KeyboardInterrupt from None
        if code == sqlite3.SQLITE_FULL:
            raise StoreNeedsUpgrade(
                f"{path}: the upgrade has run out of disk space, in {folder_of(path)} or in the folder for "
                "temporary files (TMPDIR). The store keeps its older format. Free some space, and try again.",
                path=path,
            ) from error
        raise
    finally:
        connection.set_progress_handler(None, 0)
