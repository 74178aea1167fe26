"""A pool as processes of the operating system: the supervisor, signals, reloading and the exit.

Begin at `supervisor`.
"""
