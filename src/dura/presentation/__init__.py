"""How lists, tasks and values are shown: the same on the monitor's screens, by `dura-tui --once` and by `dura`.

`lists` has the columns of each list, and `detail` shows one task. `printing` is the only module that loads `rich`; `documents`
makes JSON.
"""
