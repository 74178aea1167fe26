"""Stores and reads what a task's steps have done: outcomes, attempts, and the marks of steps that must not repeat.

Begin at `task_history`.
"""
