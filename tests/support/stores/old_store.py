"""The store that dura 1.3.0 wrote, whose tasks are known by their idempotency keys."""

from pathlib import Path

from support.stores.stores import rows

RELEASE_1_3_0 = Path(__file__).parents[2] / "fixtures" / "store-1.3.0.db"


def task_of(path: Path, key: str) -> str:
    """The id of the task that an idempotency key names."""
    ((task_id,),) = rows(path, "SELECT task_id FROM tasks WHERE idempotency_key = ?", key)
    return str(task_id)


def runs_of(path: Path, key: str) -> list[tuple[int, str]]:
    """Attempt and state of each run of the task that a key names."""
    found = rows(
        path,
        "SELECT attempt, state FROM runs WHERE task_id = ? ORDER BY attempt, rowid",
        task_of(path, key),
    )
    return [(attempt, state) for attempt, state in found]
