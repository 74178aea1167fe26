"""The waits of an execution: for times, events, messages, answers, other tasks and rate limits.

Begin at `waits`.
"""
