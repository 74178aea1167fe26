"""Adding to the counters of tasks, which are divided into shards on a server (see the first migration)."""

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
"""For one of any number of calls in a transaction (see `merge_counts` in the first migration)."""
