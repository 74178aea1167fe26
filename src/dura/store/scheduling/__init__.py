"""Decides when a task may begin: schedules, concurrency limits and rate limits.

Begin at `schedules` or at `concurrency_limits`.
"""
