"""The event loop on which a pool executes its async tasks, and its access to the store.

Begin at `async_runs`.
"""
