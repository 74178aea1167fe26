"""What follows when an execution stops early: cancellations, timeouts, the stored failure, and undo steps.

Begin at `failures`.
"""
