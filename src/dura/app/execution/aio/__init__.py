"""What only the execution of an async function needs: parallel steps, timers, and races that replay alike.

Begin at `driver`.
"""
