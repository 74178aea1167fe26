"""Why live tasks are not finished: one computation, for a single task and for the verdict on a store.

`live_tasks` reads a task with all that it waits for. `running` and `ready` give the reasons of tasks that have a worker or
want one. `chains` follows the reasons to their ends, and `holdups` groups those.
"""
