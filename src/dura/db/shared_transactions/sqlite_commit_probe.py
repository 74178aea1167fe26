"""Lets a test's sandbox find out whether a transaction on the application's connection was committed.

A "marker" is a row that is inserted in that transaction (see `sandbox_writes`). It goes into an attached
temporary file, so the application's database is not changed, and a commit is still visible after the
connection is closed.
"""

import atexit
import os
import shutil
import sqlite3
import tempfile
import threading
from contextlib import closing, suppress
from functools import cache, partial
from typing import Final
lazy import asyncio

from dura.base.ids import new_id
from dura.db.shared_transactions.sandbox_writes import Fate, Marker
from dura.db.shared_transactions.sqlite_app_connection import is_in_autocommit
from dura.db.shared_transactions.unwrap_connection import driver_connection, is_on_aiosqlite
lazy from dura.db.shared_transactions.greenlet_wait import call_on_its_thread, on_aiosqlite

_LOCK_SECONDS: Final = 0.2

_ANSWER_SECONDS: Final = 3.0
"""Seconds to wait for aiosqlite's thread, which may itself be waiting for a lock."""


def add_marker(connection: object) -> Marker | None:
    """Insert a marker on a `sqlite3` or aiosqlite connection; see `AddMarker`."""
    driver = driver_connection(connection)
    if is_on_aiosqlite(connection):
        inner = on_aiosqlite(connection, add_marker)
        return None if inner is None else partial(_fate_on_aiosqlite, driver, inner)
    if not driver.in_transaction and is_in_autocommit(driver):
        return None
    file, marker = _attached_file(driver), new_id()
    driver.execute("INSERT INTO dura_sandbox.dura_markers VALUES (?)", (marker,))
    return partial(_fate, driver, file, marker)


def _attached_file(driver: sqlite3.Connection) -> str:
    """Return the path of the connection's marker file, creating and attaching it if needed.

    The file stays attached, since a test's transaction may outlast the sandbox.
    """
    for _, name, file in _rows(driver, "PRAGMA database_list"):
        if os.fsdecode(name) == "dura_sandbox":
            return os.fsdecode(file)
    file = os.path.join(_folder(), new_id())
    with closing(sqlite3.connect(file)) as own:
        own.executescript("PRAGMA synchronous = OFF; CREATE TABLE dura_markers (marker TEXT PRIMARY KEY)")
    driver.execute("ATTACH ? AS dura_sandbox", (file,))
    return file


@cache
def _folder() -> str:
    folder, process = tempfile.mkdtemp(prefix="dura-test-"), os.getpid()

    @atexit.register
    def remove() -> None:
        if os.getpid() == process:  # A forked child has the same exit handlers.
            shutil.rmtree(folder, ignore_errors=True)

    return folder


def _fate(driver: sqlite3.Connection, file: str, marker: str, may_use_driver: bool) -> Fate:
    query = "SELECT 1 FROM dura_markers WHERE marker = ?"
    # The file is locked during a commit, and after BEGIN EXCLUSIVE.
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(file, timeout=_LOCK_SECONDS)) as own:
        if _rows(own, query, marker):
            return "committed"
    if not may_use_driver:
        return "unknown"
    try:
        return "in progress" if _rows(driver, query, marker) else "aborted"
    except sqlite3.ProgrammingError as error:
        return "aborted" if "closed" in str(error) else "unknown"


def _fate_on_aiosqlite(driver: object, marker: Marker, may_use_driver: bool) -> Fate:
    """Return whether the marker's transaction was committed, querying on aiosqlite's thread if needed.

    That query needs an event loop. It gets one in a new thread, because the caller may be blocking its own
    loop.
    """
    fate = marker(False)

    def ask() -> None:
        nonlocal fate
        try:
            fate = asyncio.run(call_on_its_thread(driver, lambda _: marker(True)))
        except ValueError:  # The connection is closed.
            fate = "committed" if marker(False) == "committed" else "aborted"

    if fate == "unknown" and may_use_driver:
        thread = threading.Thread(target=ask, name="dura-marker", daemon=True)
        thread.start()
        thread.join(_ANSWER_SECONDS)
    return fate


def _rows(connection: sqlite3.Connection, sql: str, *values: str) -> list[tuple[str, ...]]:
    with closing(connection.cursor()) as cursor:
        cursor.row_factory = None
        return cursor.execute(sql, values).fetchall()
