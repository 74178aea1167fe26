"""What an application declares: its tasks and steps, their options, and its hooks.

Begin at `task_definition`.
"""
