"""Describes recent changes in a store: operator actions, workers that started or stopped, and new errors."""

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from dura.base.grouping import grouped
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.text.display import printable, short_id
from dura.filters import to_line
from dura.monitor.format.cells import FAINT, Cell, Name, plain
from dura.monitor.format.format_values import worker_process
from dura.monitor.format.task_labels import with_id
from dura.monitor.problems.problem import text_filter
from dura.monitor.problems.worker_problems import takeovers
from dura.records import AuditQuery, AuditRow, Condition, Snapshot

AUDIT: Final = AuditQuery(limit=30)
"""The query for the audit entries that `changes` needs in its snapshot."""

_PERIOD_SECONDS: Final = 600.0

_DID: Final = {
    "emit": "emitted",
    "answer": "answered",
    "extend": "extended the lease of",
    "requeue": "requeued",
    "cancel": "cancelled",
    "wake": "woke",
    "reschedule": "rescheduled",
    "set-result": "set a step result of",
    "set": "set",
    "delete": "deleted",
    "cleanup": "cleaned up",
    "copy": "copied",
    "pause": "paused",
    "resume": "unpaused",
    "release": "released",
    "acknowledge": "acknowledged",
    "spawn": "spawned",
    "rerun": "reran",
    "stack": "asked for the stack of",
    "pause-schedule": "paused schedule",
    "resume-schedule": "unpaused schedule",
    "run-schedule": "ran schedule",
    "delete-schedule": "deleted schedule",
}
"""The past tense of each operator action. An action that is missing here is shown by its name."""


@dataclass(frozen=True, slots=True)
class Change:
    """One entry in the list of recent changes."""

    at: datetime
    text: Cell
    view: str
    """The name of the monitor's view that shows the details."""
    filter: str = ""
    """The filter with which that view is opened."""


def changes(snapshot: Snapshot, now: datetime) -> list[Change]:
    """What changed in the ten minutes before `now`, the latest first."""
    found = [
        *_actions(snapshot),
        *_pauses(snapshot),
        *_workers(snapshot),
        *_takeovers(snapshot, now),
        *_errors(snapshot),
    ]
    recent = [change for change in found if (now - change.at).total_seconds() < _PERIOD_SECONDS]
    return sorted(recent, key=lambda change: change.at, reverse=True)


def _actions(snapshot: Snapshot) -> Iterable[Change]:
    for entry in snapshot.audit_page.entries if snapshot.audit_page else ():
        if entry.at is not None:
            target = (Condition(field="target", values=(entry.target,)),) if entry.target else ()
            yield Change(entry.at, _action(entry), "audit", to_line(target, ("actor", "action", "target")))


def _action(entry: AuditRow) -> Cell:
    """Describe an audit entry, for example `ann@desk cancelled order ord_17 1f3a9c02, because paid meanwhile`."""
    what = printable(entry.target)
    if entry.task_id is not None:
        what = plain(with_id(entry)) if entry.name else f"task {short_id(entry.task_id)}"
    elif entry.total is not None and entry.after != f"changed {entry.total} of {entry.total}":
        many, colon, which = what.partition(": ")
        what = f"{many} ({printable(entry.after or '')}){colon}{which}"
    because = f", because {printable(entry.reason)}" if entry.reason else ""
    did = _DID.get(entry.action, f"applied {printable(entry.action)} to")
    return (
        (Name(printable(entry.actor)), "bold"),
        (f" {did} ", ""),
        (Name(what), ""),
        (because, FAINT),
    )


def _pauses(snapshot: Snapshot) -> Iterable[Change]:
    """Yield a change for each queue that a program paused. Pauses by operators come from the audit log."""
    for queue in snapshot.paused:
        if queue.at is not None and queue.by is None:
            text: Cell = (
                ("queue ", ""),
                (Name(printable(queue.queue)), "bold"),
                (" was paused by a program", ""),
            )
            yield Change(queue.at, text, "queues")


def _workers(snapshot: Snapshot) -> Iterable[Change]:
    """Yield a change for each worker process that started working, or that exited without losing a run."""
    processes = grouped(snapshot.workers, lambda worker: worker_process(worker.worker_id))
    for process, workers in processes.items():
        name, where = (Name(printable(process)), "bold"), text_filter(process)
        first, last = [worker.first_seen for worker in workers], [worker.last_seen for worker in workers]
        if any(first) and not any(worker.sampled for worker in workers):
            text: Cell = (("worker ", ""), name, (" started working", ""))
            yield Change(min(filter(None, first)), text, "workers", where)
        if any(last) and all(
            worker.presence == "gone" and not worker.leases and not worker.lost for worker in workers
        ):
            text = (("worker ", ""), name, (" ran its last task, and is now gone", ""))
            yield Change(max(filter(None, last)), text, "workers", where)


def _takeovers(snapshot: Snapshot, now: datetime) -> Iterable[Change]:
    """Yield a change for each process that died or hung, saying who resumed its runs."""
    for takeover in takeovers(snapshot, now, _PERIOD_SECONDS):
        yield Change(takeover.at, takeover.text, "workers", text_filter(takeover.process))


def _errors(snapshot: Snapshot) -> Iterable[Change]:
    """Yield a change for each new error, which no earlier attempt in the store had."""
    for group in snapshot.failure_groups.groups if snapshot.failure_groups else ():
        burst = group.burst
        if burst.since is not None and not burst.capped and burst.attempts == group.attempts:
            text: Cell = (("new error ", ""), (Name(printable(group.key)), "red"))
            for before, name in zip((" in ", ", "), burst.names, strict=False):
                text += ((before, ""), (Name(printable(name)), ""))
            where = (Condition(field="error", values=(group.key,)),)
            yield Change(burst.since, text, "failures", to_line(where))
