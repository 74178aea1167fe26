"""Reads a task's latest messages and stream items, up to a fixed amount, for the monitor.

A "passage" is shown as one block. It is either a sequence of string items joined into one text, such as the
tokens that one step has published, or a single item of another type.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from typing import Final

from dura.base.states import TERMINAL, State
from dura.db.connection import Row
from dura.db.reading import LAST_ROWID, OutOfTimeError, ReadTransaction
from dura.records import Conversation, MessageRow, MessageState, Passage, TaskRow
from dura.store.queries.rows import json_of, moment_of, record, shortened

_MAX_MESSAGES: Final = 100
_MAX_MESSAGE_CHARS: Final = 20_000

_MAX_ITEMS: Final = 4_000
_MAX_ITEM_TOTAL_CHARS: Final = 120_000
_LINE_COST: Final = 100
"""Extra characters that an item counts towards `_MAX_ITEM_TOTAL_CHARS` if it begins a new passage."""

_PAGE: Final = 250
"""Number of items read per query. A server sends a query's whole result, and each item may be large."""

_ITEMS: Final = """
    SELECT number, stream, restarts, step_name, published_at, value FROM dura_items
    WHERE task_id = ? AND number < ? ORDER BY number DESC LIMIT ?
"""

_EARLIER: Final = """
    SELECT restarts, step_name FROM dura_items
    WHERE task_id = ? AND restarts = ? AND step_name = ? AND since IS NULL AND number < ? LIMIT 1
"""


def conversation(tx: ReadTransaction, task: TaskRow, finished_steps: Collection[str]) -> Conversation | None:
    """Return the latest messages and stream items of a task, or None if it has neither."""
    messages = _messages(tx, task)
    items, items_from = _items(tx, task.task_id)
    if not messages and not items:
        return None
    unread = "SELECT count(*) FROM dura_messages WHERE task_id = ? AND read_at IS NULL"
    return Conversation(
        messages=messages,
        unread=tx.count(unread, (task.task_id,)),
        passages=_passages(tx, task, items, items_from, messages, finished_steps),
        items_from=items_from,
    )


def unread_by_topic(tx: ReadTransaction, task_id: str) -> dict[str, int]:
    """Return a task's number of unread messages per topic, in descending order of that number."""
    rows = tx.rows(
        "SELECT topic, count(*) AS unread FROM dura_messages WHERE task_id = ? AND read_at IS NULL "
        "GROUP BY topic ORDER BY unread DESC, topic",
        (task_id,),
    )
    return {str(topic): unread for topic, unread in rows}


def _messages(tx: ReadTransaction, task: TaskRow) -> tuple[MessageRow, ...]:
    rows = tx.rows(
        """
        SELECT number, topic, key, sent_at, COALESCE('task ' || sender_id, sent_by) AS sent_by, read_at, step_name,
               refusal, substr(value, 1, ?) AS value
        FROM dura_messages WHERE task_id = ? ORDER BY number DESC LIMIT ?
        """,
        (_MAX_MESSAGE_CHARS + 1, task.task_id, _MAX_MESSAGES),
    )
    return tuple(
        record(
            MessageRow, row, state=_state(row, task), value=shortened(str(row["value"]), _MAX_MESSAGE_CHARS)
        )
        for row in reversed(rows)
    )


def _state(message: Row, task: TaskRow) -> MessageState:
    if message["read_at"] is None:
        return MessageState.NEVER_READ if task.state in TERMINAL else MessageState.UNREAD
    return MessageState.READ if message["refusal"] is None else MessageState.SET_ASIDE


def _items(tx: ReadTransaction, task_id: str) -> tuple[list[Row], int]:
    """Return a task's latest stream items, oldest first, and the value for `Conversation.items_from`.

    Resets, which are the items without a value, are left out.
    """
    found: list[Row] = []
    steps = set()
    before, left = LAST_ROWID, _MAX_ITEM_TOTAL_CHARS
    with suppress(OutOfTimeError):
        for _ in range(_MAX_ITEMS // _PAGE):
            count = 0
            with closing(tx.stream(_ITEMS, (task_id, before, _PAGE))) as rows:
                for row in rows:
                    if left <= 0:
                        return found[::-1], before
                    before, count = row["number"], count + 1
                    if row["value"] is not None:
                        found.append(row)
                        value, step = str(row["value"]), _step_of(row)
                        begins_passage = step not in steps or not value.startswith('"')
                        left -= len(value) + (_LINE_COST if begins_passage else 0)
                        steps.add(step)
            if count < _PAGE or before == 1:
                return found[::-1], 0
    return found[::-1], before if found else 0


def _step_of(item: Row) -> tuple[int, str]:
    return item["restarts"], item["step_name"]


def _passages(
    tx: ReadTransaction,
    task: TaskRow,
    items: Sequence[Row],
    items_from: int,
    messages: Sequence[MessageRow],
    finished_steps: Collection[str],
) -> tuple[Passage, ...]:
    steps = [(task.task_id, *step, items_from) for step in set(map(_step_of, items))] if items_from else []
    earlier = {_step_of(row) for row in tx.rows_for_each(_EARLIER, steps)}
    groups, growing = _grouped(items, messages)
    seen: set[object] = set()
    found = []
    for group in groups:
        first, step = group[0], _step_of(group[0])
        texts = [json_of(str(item["value"])) for item in group] if _is_text(first) else None
        has_ended = step[1] in finished_steps if step[1] else task.state != State.RUNNING
        is_past = step[0] != items[-1]["restarts"] or task.state == State.COMPLETED
        found.append(
            Passage(
                stream=str(first["stream"]),
                step_name=str(step[1]) or None,
                first=first["number"],
                last=group[-1]["number"],
                published_at=moment_of(first["published_at"]),
                text=None if texts is None else "".join(map(str, texts)),
                value=str(first["value"]) if texts is None else None,
                cut=texts is not None and step in earlier and (first["stream"], step) not in seen,
                finished=first["number"] not in growing or has_ended or is_past,
            )
        )
        seen.add((first["stream"], step))
    return tuple(found)


def _grouped(items: Sequence[Row], messages: Sequence[MessageRow]) -> tuple[list[list[Row]], set[int]]:
    """Group stream items into passages.

    Returns:
        The items of each passage, and the numbers of the first items of the passages that are still open,
            which means that another string would be appended to them.
    """
    reads = sorted(message.read_at for message in messages if message.read_at is not None)
    groups: list[list[Row]] = []
    growing: dict[tuple[str, object], list[Row]] = {}
    for item in items:
        stream, step = item["stream"], _step_of(item)
        # Text that was published outside of steps ends when a step publishes, or when the task reads a
        # message.
        if step[1]:
            growing.pop((stream, None), None)
        key = stream, step if step[1] else None
        group = growing.pop(key, None) if _is_text(item) else None
        if group is not None and not step[1]:
            times = [moment_of(each["published_at"]) for each in (group[-1], item)]
            if len({bisect_right(reads, time) for time in times if time is not None}) > 1:
                group = None
        if group is None:
            groups.append(group := [])
            growing.pop(key, None)
        group.append(item)
        if _is_text(item):
            growing[key] = group
    return groups, {group[0]["number"] for group in growing.values()}


def _is_text(item: Row) -> bool:
    return str(item["value"]).startswith('"')
