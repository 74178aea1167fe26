"""What code outside of tasks needs in order to spawn a task and wait for it, also from an event loop.

Begin at `wait_for_result`.
"""
