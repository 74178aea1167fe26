"""The mechanisms that make the engine fast, each with a way to switch it off, for `ablation`.

They are switched off by replacing a constant or a function in the measured process. If the engine no longer has it, that fails,
so that `ablation` never compares the engine with itself.
"""

from __future__ import annotations

import importlib
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from types import FunctionType
from typing import Any, Final

_DRAINS: Final = ("drain-full-8", "steps-8")


@dataclass(frozen=True)
class Mechanism:
    """A mechanism."""

    id: str
    title: str
    without: str
    """What happens when it is switched off."""
    off: Callable[[], None]
    """Switches it off in this process."""
    rows: tuple[str, ...] = _DRAINS
    """The rows to measure it with."""


def switch_off(name: str) -> None:
    """Switch a mechanism off in this process."""
    BY_ID[name].off()


unused: Final[set[str]] = set()
"""Functions that were replaced, and have not been called since: if the engine does not need them, nothing is measured."""


def _replace(module: str, name: str, value: Any) -> Any:
    """Replace an attribute of a module, or of a class in it (`Class.attribute`), and return what it was."""
    owner: Any = importlib.import_module(module)
    *path, last = name.split(".")
    for part in path:
        owner = getattr(owner, part)
    before = getattr(owner, last)
    setattr(owner, last, _noting_use(value, name) if isinstance(value, FunctionType) else value)
    return before


def _noting_use(function: FunctionType, name: str) -> FunctionType:
    def noted(*args: Any, **kwargs: Any) -> Any:
        unused.discard(name)
        return function(*args, **kwargs)

    unused.add(name)
    return noted  # type: ignore[return-value]  # a function


def _replace_everywhere(module: str, name: str, value: Any) -> None:
    """Replace a function of a module, also in modules that have imported it."""
    import dura.workers  # noqa: F401 - so that everybody who imports it has

    before = _replace(module, name, value)
    for user in tuple(sys.modules.values()):
        if user.__name__.startswith("dura.") and getattr(user, name, None) is before:
            setattr(user, name, getattr(sys.modules[module], name))


def _no_group_commit() -> None:
    _replace("dura.store.core.write_queue", "_LARGEST_BATCH", 1)


def _no_merging() -> None:
    def write_together(self: Any, operation: Any, argument: Any, *, undo: Any = None) -> Any:
        return self.write(lambda tx: operation(tx, [argument])[0])

    _replace("dura.store.core.backend", "Backend.write_together", write_together)


def _no_fusing() -> None:
    def settle_and_claim(self: Any, settlement: Any, wanted: Any) -> Any:
        return self.settle(settlement), self.claim_next(wanted)

    _replace("dura.engine", "DurableEngine.settle_and_claim", settle_and_claim)


def _a_connection_each() -> None:
    """Leaders write on the connection of their own thread."""

    def writer(self: Any) -> Any:
        return (
            (self.calling_thread.slot or self.add_slot())
            if "_slots_lock" in vars(self)
            else vars(self)["writer"]
        )

    def first_writer(self: Any, slot: Any) -> None:
        vars(self)["writer"] = slot

    module = importlib.import_module("dura.store.sqlite.connections")
    if not hasattr(module.Connections("", busy_seconds=0, synchronous="FULL"), "writer"):
        raise AttributeError("dura.store.sqlite.connections.Connections has no writer")
    module.Connections.writer = property(writer, first_writer)


def _small_cache() -> None:
    _replace("dura.store.sqlite.connections", "_WRITERS_CACHE_KIB", 2_000)


def _temporary_files() -> None:
    def open_one(self: Any, slot: Any) -> Any:
        fresh = slot.connection is None
        connection = before(self, slot)
        if fresh:
            connection.execute("PRAGMA temp_store=DEFAULT")
        return connection

    before = _replace("dura.store.sqlite.connections", "Connections.open", open_one)


def _a_row_at_a_time() -> None:
    def execute(self: Any, tx: Any, values: Any, most_bytes: float = 0) -> list[Any]:
        width = self._width
        rows = [values[at : at + width] for at in range(0, len(values), width)]
        return [tx.executemany(self._statements[1], rows)]

    _replace("dura.store.core.transaction", "Insert.execute", execute)


def _check_due_at_every_claim() -> None:
    _replace("dura.store.core.transaction", "_DUE_CHECK_SECONDS", 0.0)


def _look_at_every_step() -> None:
    _replace("dura.store.operations.claim", "ClaimNotes.knows_unused", lambda self, step, version: False)


def _look_at_first_steps() -> None:
    def remember(task: Any, granted: Any, version: int) -> None:
        before(task, granted._replace(fresh=False), version)

    before = _replace("dura.engine.tasks", "remember", remember)


def _sqlites_own_wait() -> None:
    def execute(connection: Any, sql: str, timeout: float, stalled: object = None) -> None:
        connection.execute(f"PRAGMA busy_timeout={int(timeout * 1000)}")
        connection.execute(sql)
        connection.execute("PRAGMA busy_timeout=0")

    _replace("dura.store.sqlite.database", "execute_when_free", execute)


def _random_ids() -> None:
    from benchmarks import bulk_rows

    _replace_everywhere("dura.ids", "new_ids", lambda count: [uuid.uuid4().hex for _ in range(count)])
    _replace("benchmarks.bulk_rows", "ORDERED_IDS", bulk_rows.RANDOM_IDS)


def _no_wakeups() -> None:
    _replace("dura.store.core.work_signal", "WorkSignal.notify", lambda self, runs=1: None)


def _triggers() -> None:
    """New stores get the triggers of stores that were upgraded from dura 1.3.0."""

    def with_triggers(resource: str) -> Any:
        yield from before(resource)
        if resource == "migrations/0002.sql":
            yield from before("compat_1_3_0/triggers.sql")

    before = _replace("dura.store.sqlite.versions", "statements", with_triggers)


MECHANISMS: Final = (
    Mechanism("group-commit", "group commit", "each operation is a transaction of its own", _no_group_commit),
    Mechanism(
        "merging",
        "run an operation once for all callers of a batch",
        "each operation of a commit has its own statements",
        _no_merging,
    ),
    Mechanism(
        "fusing", "settle and claim in one transaction", "two transactions, one after the other", _no_fusing
    ),
    Mechanism(
        "writer",
        "one writing connection a process",
        "each thread writes on its own, whose cache is cold after another's commit",
        _a_connection_each,
    ),
    Mechanism("cache", "16 MiB of page cache for the writer", "SQLite's 2 MB", _small_cache),
    Mechanism(
        "temporary",
        "journals of statements in memory",
        "SQLite's default for temporary files",
        _temporary_files,
    ),
    Mechanism(
        "rows",
        "insert many rows by one statement",
        "executemany, which begins the statement anew for each",
        _a_row_at_a_time,
        rows=("bulk", "steps-32"),
    ),
    Mechanism(
        "due",
        "look for expired leases and due sleepers every 50 ms while there is work",
        "at every claim",
        _check_due_at_every_claim,
    ),
    Mechanism(
        "step-cache",
        "cache which steps have not run yet",
        "a read before each step",
        _look_at_every_step,
        rows=("steps-8", "steps-32"),
    ),
    Mechanism(
        "first",
        "let the claim look for used steps",
        "the first step looks",
        _look_at_first_steps,
        rows=("steps-8", "steps-32"),
    ),
    Mechanism(
        "looks",
        "look for another process's lock every 0.2 ms at first",
        "SQLite's busy handler, after 1, 2, 5, 10 and more",
        _sqlites_own_wait,
        rows=("processes", "cleanup"),
    ),
    Mechanism(
        "ids",
        "ids that sort by time",
        "random ones",
        _random_ids,
        rows=("spawn-large", "drain-full-8"),
    ),
    Mechanism(
        "wake-ups",
        "wake idle workers after a commit",
        "one of them looks once a second",
        _no_wakeups,
        rows=("latency", "latency-outside"),
    ),
    Mechanism(
        "counters",
        "counters that follow once before the commit, and a fence that is no trigger",
        "the triggers of upgraded files, asked at each change of a row",
        _triggers,
        rows=(*_DRAINS, "drain-full-1", "spawn"),
    ),
)
BY_ID: Final = {mechanism.id: mechanism for mechanism in MECHANISMS}
