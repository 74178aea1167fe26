"""Reads the files that `dura spawn --lines` takes, as people and spreadsheets save them.

Begin at `read_tasks`.
"""
