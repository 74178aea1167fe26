"""Durable functions that read like ordinary Python: `Dura`, its tasks, and the context that they are given.

This folder has the public classes, and the handlers through which a pool calls a task. Begin at
`application`, and then read `task` and `context`.
"""
