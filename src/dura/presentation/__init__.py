"""Formats lists, tasks and values in the same way for the monitor, `dura-tui --once` and the `dura` command.

`lists` defines the columns of each list, `task` describes one task, and `problems` works out what is wrong
with a store. `printing` writes to the terminal, and `documents` builds the JSON output.
"""
