"""Reads a store without changing it: for the terminal monitor, the command's tables, and dashboards."""

import os
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, Self
lazy from uuid import UUID

from dura.base.argument_checks import absolute, check_clock, check_integer, check_path, check_task_id
from dura.base.clock import Clock
from dura.base.store_address import is_server
from dura.db.read_transaction import ReadTransaction, StoreReader
from dura.db.sqlite.guards.disk_space import low_disk
from dura.db.sqlite.monitor_reader import FileReader
from dura.errors import InvalidValue, shown
from dura.monitor.snapshot import Memory, snapshot
from dura.records import Snapshot, TaskRow, Want
from dura.records.monitor.queries import check_types
from dura.records.monitor.redact_records import redacted
from dura.redaction import Redaction
lazy from dura.monitor.lists.tasks.filter_and_page import find_tasks

_JUST_THE_COUNTS: Final = Want()


class Monitor:
    """Reads a store while others write it, for your own dashboards, checks and exports.

    You say which parts of the store you need with a `Want`, and get them in a `Snapshot`:

    ```python
    from dura.filters import parse
    from dura.monitor import Monitor
    from dura.records import TaskQuery, Want

    with Monitor("orders.db") as monitor:
        snapshot = monitor.snapshot(Want(tasks=TaskQuery(where=parse("name:import_*"))))
        print(snapshot.totals(), [task.name for task in snapshot.tasks.tasks])
    ```

    A monitor changes nothing, and keeps no transaction open between calls, so that writers can always empty
    their log. It reads a file of an older version, including one of dura 1.3.0, from an upgraded copy in the
    folder for temporary files. It spends at most a tenth of its time on renewing that copy, so `taken_at` may
    lie in the past. On PostgreSQL, a store of an older version raises `StoreNeedsUpgrade` instead.

    Any thread can use a monitor, but only for one call at a time. The first call opens the store, and the end
    of a `with` block closes it. After an error or a call of `close`, the next call opens the store again. The
    attribute `path` holds the absolute path of the file, or the address without its password.

    Args:
        path: The path of the store's file, or a PostgreSQL address. An engine's `db_path` lacks the password,
            so set `PGPASSWORD` if you pass that.
        clock: The clock that says what time it is, by default the machine's or the server's. Pass another
            clock only in tests, such as `engine.now` in a sandbox.
        redaction: Hides secrets in values and messages; by default nothing is hidden.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        clock: Clock | None = None,
        redaction: Redaction | None = None,
    ) -> None:
        address = check_path(path, "path")
        self.path: Final = absolute(address)
        """The store's file, or its address without the password."""
        self._clock = check_clock(clock, "clock")
        if redaction is not None and not isinstance(redaction, Redaction):
            raise InvalidValue(f"redaction must be a dura.redaction.Redaction, not {shown(redaction)}")
        self._redaction = redaction
        self._reader: StoreReader
        if is_server(address):
            from dura.db.postgres import monitor_reader

            self._reader = monitor_reader.ServerReader(address, self._clock)
        else:
            self._reader = FileReader(self.path, self._clock)
        self._caches = Memory()

    def snapshot(self, want: Want = _JUST_THE_COUNTS) -> Snapshot:
        """Read the parts that `want` asks for. All parts are read in one transaction, so they agree with each other.

        A snapshot reads only a limited number of rows, so that it stays quick on a large store.
        `Snapshot.truncated` names the parts that are incomplete. Set `Want.complete` if you act on the
        result, or export it.

        Args:
            want: The parts to read. By default, you get only the fields that every snapshot has, such as the
                counts of tasks. A task's id in it may have the dashes of a UUID, or be a `uuid.UUID`.

        Raises:
            StoreNotFound: The file does not exist.
            NotADuraStore: The file is not a store.
            StoreTooNew: A newer dura wrote it.
            StoreBusy: It is locked, or changes too fast to be read.
            StoreError: It cannot be read for another reason, which the message gives.
            InvalidValue: A value in `want` is invalid; the message names the field.
        """
        if isinstance(want, Want):
            want = _with_stored_ids(want)
        check_types(want, Want, "want")
        began = time.perf_counter()
        taken = self._read(lambda tx: snapshot(tx, want, self._caches), complete=want.complete)
        if want.holdups:
            disk = low_disk(self.path) if isinstance(self._reader, FileReader) else None
            taken = replace(taken, write_faults=self._reader.write_faults(), low_disk=disk)
        found = self._redacted(taken)
        return replace(found, hidden=found is not taken, read_seconds=time.perf_counter() - began)

    def changed(self) -> bool:
        """Return True if anything was committed since the last snapshot, and also if the next snapshot will fail.

        The test is cheap, so use it to skip snapshots of an idle store. While it is false, a new snapshot
        differs from the last only in what has become due. On PostgreSQL, any commit on the server counts as a
        change, and on a replica the call always returns True.
        """
        return self._reader.changed()

    def find_tasks(self, part: str | UUID, limit: int = 20) -> tuple[TaskRow, ...]:
        """Return the tasks whose ids contain `part`.

        If `part` is the id of a task or of one of its runs, the call returns that task. Otherwise it returns
        up to `limit` tasks whose ids contain `part`, newest first. The search is never cut short, so a single
        result is the only task that matches.

        Args:
            part: An id, any part of a task's id, or `key=` and a whole idempotency key.
            limit: Maximum number of tasks.

        Raises:
            InvalidValue: `part` is not text, or `limit` is not a number of zero or more.
            StoreError: As from `snapshot`.
        """
        part = check_task_id(part, "part")
        check_integer(limit, "limit")
        found = self._read(lambda tx: find_tasks(tx, part, limit, self._caches), complete=True)
        return self._redacted(found)

    def close(self) -> None:
        """Close the file; the next call opens it again."""
        self._reader.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _redacted[R](self, found: R) -> R:
        return found if self._redaction is None else redacted(found, self._redaction)

    def _read[R](self, query: Callable[[ReadTransaction], R], *, complete: bool = False) -> R:
        def run(tx: ReadTransaction) -> R:
            tx.redaction = self._redaction
            with tx.completely() if complete else nullcontext():
                return query(tx)

        return self._reader.read_as_monitor(run)


def _with_stored_ids(want: Want) -> Want:
    """Return `want` with its task ids in their stored form. Invalid values are left for `check_types` to reject."""
    if want.task_id is None and want.chosen == () and want.finished_steps == ():
        return want

    def stored(value: Any) -> Any:
        try:
            return check_task_id(value)
        except InvalidValue:
            return value

    def all_stored(values: Any) -> Any:
        return tuple(map(stored, values)) if isinstance(values, tuple) else values

    return replace(
        want,
        task_id=stored(want.task_id),
        chosen=all_stored(want.chosen),
        finished_steps=all_stored(want.finished_steps),
    )
