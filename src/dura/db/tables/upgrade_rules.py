"""When a store may be upgraded, on either database, and the refusals that say why it may not.

An upgrade shuts out every program of the older format, and a step that such a program is running would run
again. So a store is upgraded only while no other program uses it. Programs of the new format take turns
through an upgrade lock, and do not use the store while they wait for that lock.
"""

from collections.abc import Callable, Sequence
from time import monotonic, sleep
from typing import Final

from dura.base.log import logger_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.store_address import is_server
from dura.base.text.display import printable, size
from dura.base.text.shell_quoting import quoted_path
from dura.errors import StoreNeedsUpgrade

MAX_BYTES_AT_OPENING: Final = 100_000_000
"""The largest store that opening upgrades. A start-up timeout could kill a longer upgrade each time."""

POLL_SECONDS: Final = 0.05

_MAX_SILENT_SECONDS: Final = 1.0

_MAX_NAMED_USERS: Final = 10


@dataclass(kw_only=True)
class Upgrade:
    """How an upgrade was asked for, and how far it has come."""

    is_command: bool = False
    """Whether `dura upgrade` asks for it. Otherwise a program is opening the store."""
    backup: str | None = None
    """The file to which a SQLite store is copied first."""
    has_backup: bool = False
    """Whether that copy is complete."""
    stage: str = "opening it"
    """What is being done to the store, for the command's progress line."""

    def wait_for_turn(self, path: str, take_lock: Callable[[], bool]) -> None:
        """Call `take_lock` until it succeeds. There is no time limit, since an upgrade has none."""
        tell_at: float | None = monotonic() + _MAX_SILENT_SECONDS
        while not take_lock():
            self.stage = "waiting for another program that upgrades it"
            if tell_at is not None and monotonic() >= tell_at:
                logger_of("dura").warning("%s: waiting for another program, which upgrades the store", path)
                tell_at = None
            sleep(POLL_SECONDS)

    def refuse_large(self, path: str, store_bytes: int) -> None:
        """Raise `StoreNeedsUpgrade` if only the command may upgrade a store of this size."""
        if store_bytes > MAX_BYTES_AT_OPENING and not self.is_command:
            raise StoreNeedsUpgrade(
                f"{path}: an older dura wrote this store. It has {size(store_bytes)}, and dura upgrades a "
                f"store automatically only up to {size(MAX_BYTES_AT_OPENING)}. Nothing was changed. "
                + how_to_upgrade(path),
                path=path,
            )


def still_in_use(path: str, users: Sequence[str]) -> StoreNeedsUpgrade:
    """Return the refusal to upgrade a store that other programs use. `users` describes those that are known."""
    named = [printable(each) for each in users[:_MAX_NAMED_USERS]]
    if len(users) > len(named):
        named.append(f"and {len(users) - len(named)} more")
    return StoreNeedsUpgrade(
        f"{path}: an older dura wrote this store, which cannot be upgraded while it is in use by "
        f"{'; '.join(named) or 'another program or connection'}. Nothing was changed. "
        + how_to_upgrade(path),
        path=path,
    )


def how_to_upgrade(path: str) -> str:
    """Return the advice for a store of an older format, whose path or address has no password."""
    backup = "save it with `pg_dump` first" if is_server(path) else "add `--backup FILE`"
    return (
        f"Stop all programs that use the store, including web servers, and run `dura upgrade {quoted_path(path)}`. "
        f"An older dura cannot use the store afterwards, so {backup} if you may want to go back."
    )
