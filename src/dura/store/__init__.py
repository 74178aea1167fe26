"""The changes that workers, applications and operators make to a store.

An operation is a function that runs in an open write transaction, and never reads a clock. Begin at the
folders `spawning`, `claims` and `steps`, which a task passes in that order.
"""
