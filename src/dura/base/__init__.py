"""The small things that all other packages use: the clock, ids, states, the log, and checks of arguments.

Begin at `states` and `reserved_names`.
"""
