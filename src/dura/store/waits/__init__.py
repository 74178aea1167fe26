"""Puts runs to sleep and wakes them: for events, times, messages, questions and other tasks.

Begin at `waits`.
"""
