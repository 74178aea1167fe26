"""Cancels tasks, and prepares a task's undo steps: it stops the descendants, and asks an operator if in doubt.

Begin at `cancel`.
"""
