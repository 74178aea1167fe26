"""Decides what a task's calls do in a replay, and what follows a failure.

Nothing in this package uses a store, a clock or an event loop. Begin at `replay`.
"""
