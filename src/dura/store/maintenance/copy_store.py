"""Moves a store to another address, so that at most one of the two accepts work even after an interruption.

Each store gets a "mark", a stored record of its role in the copy. A marked store refuses all other writes.

| Step                                                            | Source's mark | Target's mark |
| 1. Both get a mark with the id of this copy                     | leaving       | arriving      |
| 2. Rows are copied in batches, then compared, counted, checked  | leaving       | arriving      |
| 3. The source is permanently retired                            | moved         | arriving      |
| 4. The target is opened, with an audit entry under the same id  | moved         | none          |

A repeated copy resumes from the marks and the target's highest rowids. Before step 3, removing the source's
mark aborts the copy. That works without reaching the target, which then stays closed.
"""

from bisect import bisect
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import accumulate, compress
from typing import Any, Final, NamedTuple

from dura.base.ids import new_id
from dura.base.reserved_names import StateNamespace
from dura.base.text.shell_quoting import quoted_path
from dura.db.backend import Backend
from dura.db.connection import Connection, without_timeouts
from dura.db.damaged_values import TABLES, Column, columns_of
from dura.db.sqlite.schema.versions import newest_schema
from dura.db.tables import task_counters
from dura.db.tables.moved_marker import Mark, locked_mark, mark_of, set_mark
from dura.db.transaction import Transaction
from dura.errors import ActionRefused, DamagedValue, NotStorable
from dura.store.maintenance.integrity_check import COUNTERS, broken_invariants, broken_rules
from dura.store.operators import audit_log

type Rows = list[tuple[Any, ...]]

_BATCH_ROWS: Final = 2_000

_BATCH_CHARACTERS: Final = 8_000_000

_BEFORE_ALL: Final = -(2**63) + 1

_PENDING: Final = "CASE state WHEN 'running' THEN 'pending' ELSE state END"
_WITHOUT_CLAIMS: Final = {
    "tasks.state": _PENDING,
    "runs.state": _PENDING,
    "runs.claimed_by": "CASE WHEN state != 'running' THEN claimed_by END",
    "runs.claim_expires_at": "NULL",
}
"""SQL expressions that replace columns during the copy, so that running runs become pending in the target.

They keep their attempt, their token and their concurrency slot.
"""

_COPIED: Final = {
    "state": f"namespace != '{StateNamespace.SCHEMA}'",
    "dura_meta": "key NOT IN ('copy', 'upgrade')",
}
"""Conditions that leave out the rows which describe the store itself, by table."""


class Copy:
    """One move of a store's content to another store. It makes both backends ignore their copy marks."""

    def __init__(self, source: Backend, target: Backend) -> None:
        self.progress = "checking the source"
        """A description of the current phase, for display."""
        self._source, self._target = source, target
        source.ignores_mark = target.ignores_mark = True
        with closing(newest_schema()) as schema:
            self._tables = [_Table(name, columns_of(schema, name)) for name in TABLES]

    def run(self, by: audit_log.Actor) -> dict[str, int] | None:
        """Begin or continue the copy. Returns the number of rows by table; None if it was finished before.

        Raises:
            ActionRefused: The target has other content, or the source cannot be copied. The source still accepts work.
            StoreMoved: The source belongs to a copy with another store.
            StoreError: One of the stores cannot be used. The copy can be repeated.
        """
        source, target = self._source, self._target
        mark = source.read(mark_of) or self._begin()
        copy_id, arriving = mark.copy_id, target.read(mark_of)
        if mark.stage == "moved" and target.read(
            lambda store: store.execute("SELECT 1 FROM dura_audit WHERE entry_id = ?", (copy_id,)).fetchall()
        ):
            return None
        if arriving is None or arriving[:2] != (copy_id, "arriving") or not mark.is_of_source:
            raise mark.refusal(source.path)
        sizes = {table.name: _read(source, table.counts) for table in self._tables}
        if mark.stage == "leaving":
            try:
                self._fill(arriving, sizes)
            except (NotStorable, DamagedValue) as error:
                _write(source, mark, partial(set_mark, mark=None))
                raise ActionRefused(
                    f"{error}\nThe copy was aborted, and {source.path} accepts writes again."
                ) from error
            _write(source, mark, partial(set_mark, mark=mark._replace(stage="moved")))

        def open_target(tx: Transaction) -> None:
            set_mark(tx, None)
            audit_log.record(tx, by, "copy", source.path, after=f"moved to {target.path}", entry_id=copy_id)

        _write(target, arriving, open_target)
        return {name: counted[0] for name, counted in sizes.items()}

    def _begin(self) -> Mark:
        source, target = self._source, self._target
        _read(target, self._require_unused)
        if broken := [finding.rule for finding in source.check(broken_rules) if finding.rule != COUNTERS]:
            raise ActionRefused(
                f"{source.path} is damaged (broken rule: {broken[0]}). Nothing was copied. Run `dura "
                f"check {quoted_path(source.path)}` for details."
            )
        leaving = Mark(new_id(), "leaving", target.path)

        def mark_target(tx: Transaction, highest: dict[str, int]) -> None:
            with without_timeouts(tx.connection):
                tx.lock_store()
                self._require_unused(tx.connection)
                for table in self._tables:
                    tx.execute(f"DELETE {table.rows}")
                set_mark(tx, Mark(leaving.copy_id, "arriving", source.path))
                # Move the target's own rows (its version and mark) above the source's rowids, so that they do
                # not collide.
                for name, rowid in highest.items():
                    shift = f"UPDATE {name} SET rowid = rowid + ? + (SELECT max(rowid) FROM {name})"  # noqa: S608
                    tx.execute(shift, (rowid,))

        def mark_both(tx: Transaction) -> None:
            # This runs under the source's lock, so that a second command cannot empty the target of a copy
            # that has begun.
            set_mark(tx, leaving)
            highest = {
                name: tx.execute(f"SELECT COALESCE(max(rowid), 0) FROM {name}").fetchone()[0]  # noqa: S608
                for name in _COPIED
            }
            target.write(partial(mark_target, highest=highest), alone=True)

        _write(source, None, mark_both)
        return leaving

    def _require_unused(self, target: Connection) -> None:
        """Refuse a target unless it is empty, or was left by an aborted copy of the same source."""
        if (mark := mark_of(target)) is None:
            unused = all(table.highest(target) == _BEFORE_ALL for table in self._tables)
        else:
            unused = (mark.stage, mark.other) == ("arriving", self._source.path)
        if not unused:
            raise ActionRefused(
                f"{self._target.path} is not empty, and stores cannot be merged. Nothing was copied. Choose "
                "a new file or schema."
            )

    def _fill(self, mark: Mark, sizes: dict[str, Sequence[int]]) -> None:
        target = self._target
        for name, columns in self._tables:
            # Most columns are NULL in every row, and are left out. Counting both stores shows that they stay NULL.
            total, *filled = sizes[name]
            table = _Table(name, list(compress(columns, filled)))
            done, highest = 0, _read(target, table.highest)
            # Rows that an interrupted copy has left are compared too.
            for rows in self._batches(table):
                if missing := [row for row in rows if row[0] > highest]:
                    self._insert(mark, table, missing)
                if _read(target, partial(table.stored, first=rows[0][0], last=rows[-1][0])) != rows:
                    raise self._differs(table)
                done += len(rows)
                self.progress = f"{table.name}: {done:,} of {total:,} rows"
        self.progress = "checking the target"
        for table in self._tables:
            if _read(target, table.counts) != _read(self._source, table.counts):
                raise self._differs(table)
        _write(target, mark, lambda tx: tx.after_loading(TABLES))
        _write(target, mark, task_counters.rebuild)
        # The values need no second check, since they equal those of the source.
        if found := target.check(broken_invariants):
            raise DamagedValue(
                f"{target.path} fails `dura check` (broken rule: {found[0].rule}).", path=target.path
            )

    def _batches(self, table: _Table) -> Iterator[Rows]:
        after = _BEFORE_ALL
        while rows := _read(self._source, partial(table.batch, after=after)):
            yield rows
            after = rows[-1][0]

    def _insert(self, mark: Mark, table: _Table, rows: Rows) -> None:
        """Insert a batch into the target. If the target rejects it, bisect the batch to name the offending row."""
        try:
            _write(self._target, mark, lambda tx: tx.load_rows(table.name, table.types, rows))
        except (NotStorable, DamagedValue) as error:
            if len(rows) == 1:
                rowid, key, *_ = rows[0]
                raise NotStorable(
                    f"row {rowid} of the table {table.name} ({key!r:.60}) cannot be copied: {error}"
                ) from error
            self._insert(mark, table, rows[: len(rows) // 2])
            self._insert(mark, table, rows[len(rows) // 2 :])

    def _differs(self, table: _Table) -> DamagedValue:
        return DamagedValue(
            f"the table {table.name} of {self._target.path} differs from the source's: another program has "
            "changed one of them. "
            "Stop that program, and copy again.",
            path=self._target.path,
        )


def abort(source: Backend) -> str | None:
    """Abort an unfinished copy of this store, and return its target's address, or None if there is no copy.

    Raises:
        ActionRefused: The store has moved, so the target may have run its tasks since.
        StoreMoved: The store is the target of a copy.
    """
    source.ignores_mark = True
    if (mark := source.read(mark_of)) is None:
        return None
    if not mark.is_of_source:
        raise mark.refusal(source.path)
    if mark.stage == "moved":
        raise ActionRefused(
            f"{source.path} has already moved to {mark.other}, so the copy cannot be aborted: its tasks may "
            f"have run since the move. To move back, copy {mark.other} to a new path or URL."
        )
    _write(source, mark, partial(set_mark, mark=None))
    return mark.other


def _read[R](store: Backend, query: Callable[[Connection], R]) -> R:
    """Run a query on a store without the server's timeouts."""

    def patient(connection: Connection) -> R:
        with without_timeouts(connection):
            return query(connection)

    return store.read(patient)


def _write(store: Backend, expected: Mark | None, operation: Callable[[Transaction], object]) -> None:
    """Run an operation on a store, or raise `ActionRefused` if the store's copy mark is no longer `expected`."""

    def checked(tx: Transaction) -> None:
        with without_timeouts(tx.connection):
            if locked_mark(tx) != expected:
                raise ActionRefused(
                    f"{store.path}: another `dura copy` started, finished or aborted this copy in the "
                    "meantime, so this command stops."
                )
            operation(tx)

    store.write(checked, alone=True)


class _Table(NamedTuple):
    """Reads the rows of one table for a copy.

    Each row begins with its rowid, which must be preserved because it orders steps, and runs that are due at
    the same time.
    """

    name: str
    columns: list[Column]

    @property
    def rows(self) -> str:
        """SQL for the rows that are copied."""
        return f"FROM {self.name} WHERE {_COPIED.get(self.name, 'true')}"

    @property
    def types(self) -> dict[str, type]:
        """The type of each value of a row, by its column's name."""
        return {"rowid": int} | {each.name: each.type for each in self.columns}

    @property
    def arriving(self) -> list[str]:
        """SQL for each value of a row, as the target is to store it."""
        return ["rowid", *(_WITHOUT_CLAIMS.get(each.path, each.name) for each in self.columns)]

    def counts(self, store: Connection) -> Sequence[int]:
        """Count the rows, and then for each column the values that are not NULL."""
        counted = ", ".join(f"count({value})" for value in self.arriving)
        return tuple(store.execute(f"SELECT {counted} {self.rows}").fetchone())

    def highest(self, store: Connection) -> int:
        (rowid,) = store.execute(f"SELECT max(rowid) {self.rows}").fetchone()
        return _BEFORE_ALL if rowid is None else int(rowid)

    def batch(self, store: Connection, after: int) -> Rows:
        """Return the next batch of rows after the rowid `after`."""
        following = f"{self.rows} AND rowid > ? ORDER BY rowid LIMIT ?"
        lengths = [f"COALESCE(length({each.name}), 0)" for each in self.columns if each.type is str]
        sizes = store.execute(
            f"SELECT {' + '.join(['0', *lengths])} {following}", (after, _BATCH_ROWS)
        ).fetchall()
        fitting = bisect(list(accumulate(size for (size,) in sizes)), _BATCH_CHARACTERS)
        return store.execute(
            f"SELECT {', '.join(self.arriving)} {following}", (after, max(fitting, 1))
        ).fetchall()

    def stored(self, store: Connection, first: int, last: int) -> Rows:
        sql = f"SELECT {', '.join(self.types)} {self.rows} AND rowid BETWEEN ? AND ? ORDER BY rowid"
        return store.execute(sql, (first, last)).fetchall()
