"""Statements that add to the task counters, which are sharded on PostgreSQL (see the first migration)."""

from __future__ import annotations

from typing import Final

ADD_TO_COUNTER: Final = """
    INSERT INTO task_count_shards AS c (queue, task_name, state, tasks) VALUES (?, ?, ?, ?)
    ON CONFLICT (queue, task_name, state, shard) DO UPDATE SET tasks = c.tasks + excluded.tasks
"""

ADD_AT_COMMIT: Final = """
    INSERT INTO task_count_shards AS c (queue, task_name, state, tasks, shard) VALUES (?, ?, ?, ?, -1 - random() * 2e9)
    ON CONFLICT (queue, task_name, state, shard) DO UPDATE SET tasks = c.tasks + excluded.tasks
"""
"""Adds to a counter in a temporary row, which the trigger `merge_counts` merges at the commit.

This is for the application's transactions, which may contain thousands of calls. Each update of the same row
in one transaction would be slower than the last.
"""
