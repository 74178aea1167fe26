"""Finds the problems that prevent writes to a store, or soon will."""

from collections.abc import Iterator
from typing import Final

from dura.base.text.display import printable, size
from dura.monitor.problems.problem import Kind, Problem, Severity, seconds_before
from dura.parsing.durations import duration
from dura.records import Snapshot, WriteFault

_OF_DISK: Final = {
    "full": ("the disk is full", "free some space on the store's disk"),
    "read_only": (
        "the file is read-only",
        "give the worker permission to write to the file and its folder, then restart the worker",
    ),
    "disk_error": (
        "the disk reports errors",
        "check that the store's disk is mounted and has free space, and read the system log",
    ),
}


def write_problems(snapshot: Snapshot) -> Iterator[Problem]:
    """Yield a problem for each confirmed obstacle to writing, such as a held lock, and for a nearly full disk."""
    for fault in snapshot.write_faults:
        if not fault.confirmed:
            continue
        if fault.cause in _OF_DISK:
            what, advice = _OF_DISK[fault.cause]
            what = f"{what}, according to the worker with process id {fault.pid}"
        else:
            what, advice = _of_file(fault) if snapshot.file.server is None else _of_server(fault)
        is_partial = fault.cause == "rows_locked"
        yield Problem(
            kind=Kind.WRITE_LOCK,
            severity=Severity.WARNING if is_partial else Severity.CRITICAL,
            weight=950,
            key=f"write {fault.cause}",
            label="some writes" if is_partial else "the store",
            sentence=f"{'are blocked' if is_partial else 'cannot be written'}: {what}",
            reason="are blocked" if is_partial else "cannot be written",
            detail=what,
            since=None if fault.seconds is None else seconds_before(snapshot.taken_at, fault.seconds),
            view="workers",
            advice=advice,
        )
    if (disk := snapshot.low_disk) and all(fault.cause != "full" for fault in snapshot.write_faults):
        yield Problem(
            kind=Kind.LOW_DISK,
            severity=Severity.WARNING,
            weight=850,
            key="disk",
            label="the store's disk",
            sentence=f"is nearly full: {size(disk.free)} of {size(disk.size)} are free",
            view="overview",
            advice=_OF_DISK["full"][1],
        )


def _of_file(lock: WriteFault) -> tuple[str, str]:
    since = "" if lock.seconds is None else f"; the last write was {duration(lock.seconds)} ago"
    return (
        f"{_holder(lock, 'process')} holds the write lock{since}",
        "make that process commit or roll back its transaction, or stop the process",
    )


def _of_server(lock: WriteFault) -> tuple[str, str]:
    since = "" if lock.seconds is None else f", in a transaction that began {duration(lock.seconds)} ago"
    end = f", or end the session with SELECT pg_terminate_backend({lock.pid})" if lock.pid else ""
    return (
        f"{_holder(lock, 'session')} holds a lock{since}",
        f"make that session commit or roll back its transaction{end}",
    )


def _holder(lock: WriteFault, noun: str) -> str:
    if lock.pid is None:
        return f"an unknown {noun}"
    return f"{noun} {lock.pid}" + (f" ({printable(lock.command)})" if lock.command else "")
