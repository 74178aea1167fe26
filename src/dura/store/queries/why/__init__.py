"""Explains why live tasks have not finished, both for a single task and for the store's list of problems.

A `Reason` says what one task waits for. If that is another task, the other task's reason follows, and so on.
This sequence is a "chain". A "holdup" is a group of chains that end with the same reason.

`live_tasks` reads a task and everything that it waits for. `running` and `ready` find the reasons of tasks
that have a worker or need one. `chains` follows the reasons to their ends, and `holdups` groups the chains.
"""
