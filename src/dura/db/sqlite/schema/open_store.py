"""Opening a file as a store: making a new one, upgrading an old one, or adopting an application's own database.

A new file has `auto_vacuum=INCREMENTAL`, so that cleanup can return pages to the disk without a `VACUUM`. It
keeps SQLite's pages of 4 KiB. Smaller pages are faster, but two would share a disk sector, and a power
failure could damage both.
"""

import os
import sqlite3
from contextlib import closing
from typing import Final

from dura.base.log import logger_of
from dura.base.system.files.files import HAS_MODES, is_mounted_alone, set_mode, shared_file_system
from dura.base.text.shell_quoting import quoted_path
from dura.db.sqlite.connections import execute_when_free, use_wal
from dura.db.sqlite.database import Database
from dura.db.sqlite.file_names import STORE_MODE, require_file, status, upgrade_lock_file
from dura.db.sqlite.schema import versions
from dura.db.sqlite.translate_errors import folder_of, translating_errors
from dura.db.tables import schema_version
from dura.errors import (
    NotADuraStore,
    StoreBusy,
    StoreError,
    StoreNeedsUpgrade,
    StoreNotFound,
    TransactionError,
    raised_by_dura,
)
lazy from dura.db.sqlite.backup import back_up
lazy from dura.db.sqlite.guards.self_deadlock import has_open_transaction
lazy from dura.db.sqlite.schema.upgrade_file import refuse_workers, upgrade_file
lazy from dura.db.sqlite.schema.upgrade_lock import upgrade_lock
lazy from dura.db.tables.upgrade_rules import Upgrade, how_to_upgrade

_OLDEST_SQLITE: Final = (3, 37, 0)
"""The oldest supported SQLite version, which is the first with STRICT tables."""

_checked_paths: Final[set[str]] = set()
"""Paths of the stores whose file system this process has checked, so that it warns only once."""


def prepare(
    database: Database,
    *,
    create: bool,
    upgrade: bool,
    adopt: bool = False,
    mode: int | None = None,
    command: Upgrade | None = None,
) -> tuple[str, ...]:
    """Make sure that the file is a store of the newest version. If another program upgrades it, wait for that.

    Args:
        database: The file to prepare.
        create: Whether a missing file may be created.
        upgrade: Whether an older store may be upgraded.
        adopt: Whether dura's tables may be added to an application's own database.
        mode: The permissions of a new file.
        command: The request of `dura upgrade`, if that command opens the store.

    Returns:
        One line for each change that an upgrade or an adoption made.

    Raises:
        StoreError: The file cannot be used; each subclass says why.
    """
    path = database.path
    _check_library(path)
    _check_path(path, create=create)
    _refuse_lone_file(path)
    _warn_of_shared_folder(path)
    database.reserve.make_room_to_open()
    existed = os.path.exists(path)
    if create:
        _make_file(path, mode)
    upgraded: tuple[str, ...] = ()
    while True:
        _wait_for_upgrade(path, command)
        try:
            with (
                translating_errors(path),
                database.temporary_connection(mode="rwc" if create else "rw") as connection,
            ):
                version, is_empty = _examine(connection, path, adopt=adopt)
                if is_empty and not create:
                    raise _is_empty(path)
                if 0 < version < schema_version.VERSION:
                    _require_upgradable(connection, path, version, is_allowed=upgrade)
                else:
                    if command is not None:
                        back_up(connection, path, command)
                    if version == 0:
                        return _add_tables(
                            connection, database, is_empty=is_empty, existed=existed, adopt=adopt
                        )
                    use_wal(connection, path, database.busy_seconds)
                    return upgraded
        except StoreBusy:
            if not _wait_for_upgrade(path, command):  # An upgrade may have begun since the first wait.
                raise
        else:
            upgraded = upgrade_file(database, command)


def _wait_for_upgrade(path: str, command: Upgrade | None) -> bool:
    """Wait until no program upgrades the store. Return whether there was a sign of an upgrade."""
    if not os.path.exists(upgrade_lock_file(path)):
        return False
    with upgrade_lock(path, command or Upgrade()) as is_held:
        return is_held


def _examine(connection: sqlite3.Connection, path: str, *, adopt: bool) -> tuple[int, bool]:
    """Return the store's version, and whether the file has no tables."""
    # Read in one transaction, because another process may create the store between two statements.
    connection.execute("BEGIN")
    try:
        return _usable_version(connection, path, adopt=adopt), not versions.own_tables(connection)
    finally:
        connection.execute("ROLLBACK")


def _require_upgradable(connection: sqlite3.Connection, path: str, version: int, *, is_allowed: bool) -> None:
    """Refuse an older store for the reasons that are known without taking any lock."""
    if not is_allowed:
        writer = "dura 1.3.0" if version == 1 else "an older version of dura"
        raise StoreNeedsUpgrade(
            f"{path}: the store was written by {writer}, and needs an upgrade. {how_to_upgrade(path)}",
            path=path,
        )
    refuse_workers(connection, path)


def _add_tables(
    connection: sqlite3.Connection, database: Database, *, is_empty: bool, existed: bool, adopt: bool
) -> tuple[str, ...]:
    """Make a store of an empty file or of an application's database. Return the report of an adoption."""
    path = database.path
    # In WAL mode, an open read transaction, such as Litestream's, does not block creating the tables.
    if not is_empty or (existed and connection.execute("PRAGMA journal_mode").fetchone()[0] != "wal"):
        _refuse_open_transaction(path)
    if is_empty:
        # This works only before the first table is made, and before the switch to WAL.
        connection.execute("PRAGMA auto_vacuum=INCREMENTAL")
    use_wal(connection, path, database.busy_seconds)
    execute_when_free(connection, "BEGIN IMMEDIATE", database.busy_seconds)
    try:
        if version := _usable_version(connection, path, adopt=adopt):  # Another process was quicker.
            if version < schema_version.VERSION:
                _require_upgradable(connection, path, version, is_allowed=False)
            return ()
        connection.execute("DROP VIEW IF EXISTS runs_state_available")  # See `versions.VIEW`.
        report = _adoption_report(versions.own_tables(connection))
        versions.migrate(connection, 0)
        versions.record_version(connection, database.now(), 0)
        connection.execute("COMMIT")
    finally:
        connection.rollback()
    return report


def _refuse_lone_file(path: str) -> None:
    try:
        is_alone = os.access(path, os.W_OK) and is_mounted_alone(os.path.realpath(path))
    except raised_by_dura(OSError):
        return
    if is_alone:
        raise StoreError(
            f"{path} is mounted without its folder. SQLite keeps the latest commits in a log beside the "
            "file, and that log is outside the mount. Other containers would not see those commits, and "
            "they would be lost when this container is removed. Nothing was written. Mount the folder "
            "instead, as in `-v ./data:/app/data`, and keep the store in it.",
            path=path,
        )


def _warn_of_shared_folder(path: str) -> None:
    if path in _checked_paths:
        return
    _checked_paths.add(path)
    try:
        kind = shared_file_system(folder_of(path))
    except raised_by_dura(OSError):
        return
    if kind:
        logger_of("dura").warning(
            "%s is on a network file system, or in a folder that a virtual machine shares with its host "
            "(%s). SQLite's locks and "
            "shared memory do not work reliably there, so the store can be damaged. Stop its programs and "
            "move it to a local disk, "
            "or in Docker to a named volume. For several machines, use PostgreSQL.",
            *(path, kind),
        )


def _usable_version(connection: sqlite3.Connection, path: str, *, adopt: bool) -> int:
    """Return the store's version; 0 for a file that may become a store. Any other file is refused."""
    try:
        if version := versions.store_version(connection, path):
            return version
    except NotADuraStore:
        if not adopt:
            raise
        _refuse_taken_names(connection, path)
    _refuse_other_encoding(connection, path)
    return 0


def _refuse_open_transaction(path: str) -> None:
    if has_open_transaction(path):
        raise TransactionError(
            f"{path}: dura cannot add its tables while this thread has a transaction open on the database. "
            f"Nothing was written. Run `dura upgrade --adopt {quoted_path(path)}` first, or open the store "
            "when the program "
            "starts, by reading `app.engine`."
        )


def _refuse_other_encoding(connection: sqlite3.Connection, path: str) -> None:
    """Refuse a file in UTF-16. dura reads text as bytes in many queries, where it would find nothing."""
    [(encoding,)] = connection.execute("PRAGMA encoding").fetchall()
    if encoding != "UTF-8":
        raise NotADuraStore(
            f"{path}: this database cannot hold a dura store, because its text is in {encoding}, and dura needs "
            "UTF-8. Nothing was written; give the store a file of its own, or convert the database with "
            f"`sqlite3 {quoted_path(path)} .dump | sqlite3 NEW_FILE`.",
            path=path,
        )


def _refuse_taken_names(connection: sqlite3.Connection, path: str) -> None:
    """Refuse to adopt a database that uses one of the schema's names, in any case and for anything."""
    with closing(versions.newest_schema()) as model:
        ours = {name.lower() for (name,) in model.execute("SELECT name FROM sqlite_master")}
    found = connection.execute(
        "SELECT type, name FROM sqlite_master WHERE sql IS NOT ? ORDER BY name", (versions.VIEW,)
    ).fetchall()
    taken = [f"{what} {name!r}" for what, name in found if name.lower() in ours]
    if taken:
        raise NotADuraStore(
            f"{path}: this database cannot hold a dura store too, because it already uses names that "
            f"dura needs: {', '.join(taken)}. Nothing was written; give the store a file of its own.",
            path=path,
        )


def _adoption_report(tables: set[str]) -> tuple[str, ...]:
    added = "added dura's tables to the application's database, which uses a write-ahead log now"
    if "alembic_version" in tables:
        added += (
            ". Alembic's next generated migration will drop them, unless env.py imports hide_store from "
            "dura.contrib.alembic and passes include_name=hide_store(connection) to context.configure"
        )
    return (added,) if tables else ()


def _check_library(path: str) -> None:
    if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
        needed = ".".join(map(str, _OLDEST_SQLITE))
        raise StoreError(
            f"{path}: this Python comes with SQLite {sqlite3.sqlite_version}, and dura needs {needed} or newer. "
            "Use a newer Python or SQLite library.",
            path=path,
        )


def _check_path(path: str, *, create: bool) -> None:
    found = status(path, path)
    if found is not None:
        require_file(found, path)
        # SQLite treats a one-byte file as empty, and would overwrite it.
        if found.st_size == 1:
            raise NotADuraStore(
                f"{path} is not a dura store: it has only one byte. Check the path.", path=path
            )
        if found.st_size == 0 and not create:
            raise _is_empty(path)  # Refuse before SQLite opens the empty file and deletes a log beside it.
    elif not create:
        raise StoreNotFound(f"{path}: there is no such file. Check the path.", path=path)
    folder = folder_of(path)
    if not os.path.isdir(folder):
        raise StoreNotFound(f"{path}: the folder {folder} does not exist. Create it first.", path=path)


def _is_empty(path: str) -> NotADuraStore:
    return NotADuraStore(f"{path}: the file is empty, so it is not a dura store. Check the path.", path=path)


def _make_file(path: str, mode: int | None) -> None:
    """Create an empty file if there is none, with the permissions `mode`, or else with 0o660 less the umask.

    SQLite itself would let every account read the file, and copies its permissions to `-wal` and `-shm`. An
    existing file is not opened, because closing it would drop the locks of this process's other connections.
    A dangling symbolic link is followed, or SQLite would create its target with SQLite's own permissions.
    """
    if mode is not None and not HAS_MODES:
        logger_of("dura").warning(
            "%s: mode=0o%o has no effect on Windows, where a file has the permissions of its folder. "
            "Set the folder's permissions instead.",
            *(path, mode),
        )
        mode = None
    target, asked = os.path.realpath(path), STORE_MODE if mode is None else mode
    try:
        file = os.open(target, os.O_CREAT | os.O_EXCL | os.O_RDWR, asked)
        try:
            if mode is not None:
                set_mode(file, mode)
        finally:
            os.close(file)
    except FileExistsError:
        return
    except raised_by_dura(OSError) as error:
        raise StoreError(
            f"{path}: the file cannot be created ({error.strerror}). Check this user's write permission "
            "for the folder, or choose another path.",
            path=path,
        ) from error
