"""Reads and describes a single task: the parts of its page, and why it has not finished.

Begin at `read_detail`, or at `explain` for `dura why`.
"""
