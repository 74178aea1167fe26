"""Opens the store that the command line names, for reading or for writing."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from dura.actions.permission import write_objection
from dura.base.address import is_server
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
    """Open a `Monitor` on the store that the command line names. It hides secrets unless `--reveal` is given.

    By default each read is complete or fails (see `Want.complete`), because commands and scripts act on what
    they read.
    """
    reveal = getattr(args, "reveal", False)
    kind = _CompleteMonitor if complete else Monitor
    return kind(args.address, redaction=None if reveal else Redaction.from_environment())


@contextmanager
def open_engine(args: Namespace, *, writes: bool = True) -> Iterator[DurableEngine]:
    """Yield an engine on an existing store of the current version, and close it after the block.

    If `writes` is true, first check that this user may write to the store.
    """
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
    """Raise `StoreError` if this user may not write to the store, before any input is read or prompt shown.

    A PostgreSQL server is checked only with `ask_server`, because that takes another connection, and the
    server refuses the first write anyway.
    """
    server = None
    if ask_server and is_server(args.path):
        with open_monitor(args) as monitor:
            server = monitor.snapshot().file.server
    if (objection := write_objection(args.path, server)) is not None:
        said = objection if server is None else f"{args.path}: {objection}."
        raise StoreError(f"{said} Nothing was done.", path=args.path)
