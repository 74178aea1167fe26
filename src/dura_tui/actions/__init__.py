"""The operators' actions in the monitor: their targets, and the only path by which the monitor writes.

Begin at `writer`.
"""
