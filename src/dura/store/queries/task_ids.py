"""Builds the query that selects the tasks for a dry run (`dura replay`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dura.db.reading import ReadTransaction
from dura.db.statement import Statement, with_fragments
from dura.records import Condition
from dura.redaction import Redaction
from dura.store.queries.conditions import matches


def ids_to_replay(
    tx: ReadTransaction, conditions: Sequence[Condition], redaction: Redaction | None = None
) -> tuple[Statement, dict[str, Any]]:
    """Return a query for the ids of the tasks that match the conditions, and the values that it binds.

    Tasks that have ended are included only if a condition explicitly selects states.
    """
    tx.redaction = redaction
    matching, values = matches(tx, conditions)
    if any(condition.names_states and not condition.negated for condition in conditions):
        among = with_fragments("TRUE ORDER BY rowid")
    else:
        among = with_fragments("@in_tasks_live ORDER BY task_name, enqueue_at")
    select = f"SELECT task_id FROM tasks t WHERE {matching} AND "  # noqa: S608 - the conditions bind their values
    return Statement(sqlite=select + among, postgres=select + among.postgres), values
