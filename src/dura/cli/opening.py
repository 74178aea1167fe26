"""Opens the store that the command line names, for reading or for writing."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from dura.actions.permission import write_objection
from dura.address import is_server
from dura.errors import StoreError
from dura.monitor import Monitor
from dura.records import Snapshot, Want
from dura.redaction import Redaction

if TYPE_CHECKING:
    from dura.engine import DurableEngine


class _CompleteMonitor(Monitor):
    def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008 - it is frozen
        return super().snapshot(replace(want, complete=True))


def open_monitor(args: Namespace, *, complete: bool = True) -> Monitor:
    """The monitor on the store that the command line names; it hides secrets unless `--reveal` is given.

    Commands act on what they read, or scripts do, so each read is complete or fails: see `Want.complete`.
    """
    reveal = getattr(args, "reveal", False)
    kind = _CompleteMonitor if complete else Monitor
    return kind(args.address, redaction=None if reveal else Redaction.from_environment())


@contextmanager
def open_engine(args: Namespace, *, writes: bool = True) -> Iterator[DurableEngine]:
    """The engine on an existing store of this version, closed at the end; checks for permission if it `writes`."""
    if writes:
        require_permission(args)
    # Loaded here, since commands that only show something do not need it.
    from dura.engine import DurableEngine

    engine = DurableEngine(
        args.address, busy_timeout_ms=int(args.lock_timeout * 1000), create=False, upgrade=False
    )
    with closing(engine):
        yield engine


def require_permission(args: Namespace, *, ask_server: bool = False) -> None:
    """Refuse at once if this user may not write the store, before anything is read or asked.

    A server refuses the first write anyway. Asking it beforehand takes another connection, so only `ask_server` does.
    """
    server = None
    if ask_server and is_server(args.path):
        with open_monitor(args) as monitor:
            server = monitor.snapshot().file.server
    if (objection := write_objection(args.path, server)) is not None:
        said = objection if server is None else f"{args.path}: {objection}."
        raise StoreError(f"{said} Nothing was done.", path=args.path)
