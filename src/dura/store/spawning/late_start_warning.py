"""Warns when a delay or debounce would keep a task from starting before its deadline.

The deadline counts from the spawn, so such a task fails without having run. The warnings are logged, because
a filter of the `warnings` module could turn them into exceptions that prevent the spawn.
"""

from contextlib import suppress
from dataclasses import field
from typing import Final
from weakref import WeakKeyDictionary

from dura.base.clock import seconds_between
from dura.base.log import Once, logger_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.db.backend import Backend
from dura.db.connection import Connection
from dura.errors import UNREADABLE, EngineError, raised_by_dura
from dura.parsing.durations import duration
from dura.values.stored_json import decode

logger = logger_of("dura")

_CACHE_SECONDS: Final = 60.0


def warn(warned: Once, name: str, setting: str, seconds: float, deadline: float | None) -> None:
    """Log a warning if `setting` postpones the task until its deadline, once per task name and setting."""
    warning = late_start(name, setting, seconds, deadline)
    if warning and warned.is_first((name, setting)):
        logger.warning("%s", warning)


def late_start(name: str, setting: str, seconds: float, deadline: float | None) -> str:
    """Return a warning if `setting` postpones a task by `seconds` until its deadline, or else an empty string."""
    if deadline is None or seconds < deadline:
        return ""
    return (
        f"{name} has a {setting} of {duration(seconds)}, but its deadline of {duration(deadline)} counts "
        "from the spawn, so the "
        f"task will fail without starting. Lengthen the deadline, or shorten the {setting}."
    )


def check_delay_by_name(database: Backend, name: str, seconds: float) -> None:
    """Log a warning if a delay of `seconds` reaches the deadline that pools have registered for the task `name`."""
    cache = _caches.get(database) or _caches.setdefault(database, _Cache())
    with suppress(EngineError):  # A warning must not make the spawn fail.
        now = database.now()
        if cache.read_at is None or abs(seconds_between(cache.read_at, now)) >= _CACHE_SECONDS:
            cache.read_at = now
            cache.deadlines = database.read(registered_deadlines)
    warn(cache.warned, name, "delay", seconds, cache.deadlines.get(name))


@dataclass(slots=True)
class _Cache:
    """A cache of one store's registered deadlines by task name, so that delayed spawns need not each read them."""

    read_at: str | None = None
    deadlines: dict[str, float | None] = field(default_factory=dict)
    warned: Once = field(default_factory=Once)


_caches: Final[WeakKeyDictionary[Backend, _Cache]] = WeakKeyDictionary()


def registered_deadlines(connection: Connection) -> dict[str, float | None]:
    """Return each task name's deadline in seconds, or None if it has none. Damaged registrations are skipped."""
    found: dict[str, float | None] = {}
    rows = connection.execute("SELECT definitions, stopped_at FROM dura_pools ORDER BY rowid DESC").fetchall()
    # Stopped pools come last, since after a rollback the newest pool is not the one whose code runs.
    for text in dict.fromkeys(row[0] for row in sorted(rows, key=lambda row: row[1] is not None)):
        try:
            definitions = decode(text)
        except raised_by_dura(*UNREADABLE):
            continue
        for name, definition in definitions.items() if isinstance(definitions, dict) else ():
            seconds = definition.get("deadline") if isinstance(definition, dict) else None
            found.setdefault(name, seconds if isinstance(seconds, int | float) else None)
    return found
