"""The lists that both programs show.

A module has one list's query and its `Table`, or a part that several lists share. Begin at `tasks/tasks.py`.
"""
