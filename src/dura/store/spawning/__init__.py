"""Puts new tasks into the store, with their idempotency keys, debouncing and parents.

Begin at `insert_tasks`.
"""
