"""The list of workers."""

from __future__ import annotations

from typing import Final

from dura.display import printable
from dura.presentation import cells
from dura.presentation.cells import EMPTY, FAINT, Cell, cell
from dura.presentation.table import CellContext, Column, Table, age, count, per_minute, text
from dura.presentation.text import ago, worker_process
from dura.records import Lease, LostRun, Want, WorkerRow


def _first_expiry(worker: WorkerRow, context: CellContext) -> Cell:
    return cells.lease_countdown(worker.holding[0].expires_at, context.now) if worker.holding else EMPTY


WORKERS: Final[Table[WorkerRow]] = Table(
    title="Workers",
    want=lambda *_: Want(workers=True),
    parts=("workers",),
    records=lambda snapshot: snapshot.workers,
    key=lambda row: row.worker_id,
    empty="No worker holds a lease or settled a run in the last hour.",
    columns=(
        text("WORKER", "worker_id", 0, "bold", sort="worker"),
        Column(
            "PRESENCE", 9, lambda row, _: cells.presence(row.presence), sort="presence", sort_key="presence"
        ),
        count("HOLDS", "leases", 5, "blue", capped="leases_capped", sort="holds"),
        Column("EXPIRES", 11, _first_expiry, min_width=60),
        per_minute("PER MIN", "per_minute", min_width=54, sort="rate"),
        count("DONE/H", "completed", 6, "green", capped="sampled", min_width=90, sort="done"),
        count("FAILED/H", "failed", 8, "red", capped="sampled", min_width=100, sort="failed"),
        age("SINCE", "last_seen", min_width=46, sort="seen"),
    ),
)


def lease_cells(lease: Lease, context: CellContext) -> tuple[Cell, ...]:
    """A run below its worker, in the columns of `WORKERS`."""
    shown: dict[str, Cell] = {
        "WORKER": (("  ● ", "blue"), (printable(lease.name), ""), (f" {context.id(lease.task_id)}", FAINT)),
        "EXPIRES": cells.lease_countdown(lease.expires_at, context.now),
        "SINCE": cells.held_for(lease, context.now),
    }
    return tuple(shown.get(column.label, EMPTY) for column in WORKERS.columns)


def lost_cells(run: LostRun, context: CellContext) -> tuple[Cell, ...]:
    """A run that the worker has lost, in the columns of `WORKERS`."""
    successor = run.loss.taken_over_by
    then = f" → {printable(worker_process(successor))}" if successor else ""
    shown: dict[str, Cell] = {
        "WORKER": (("  ✗ ", "yellow"), (printable(run.name), ""), (then, FAINT)),
        "SINCE": cell(ago(run.loss.at, context.now)),
    }
    return tuple(shown.get(column.label, EMPTY) for column in WORKERS.columns)
