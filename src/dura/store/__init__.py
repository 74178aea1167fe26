"""The changes that workers, applications and operators make to a store.

An operation is a function that runs in an open write transaction, and never reads a clock. Each module covers
one subject, and its docstring states the rules. `queries` has what the monitor reads.
"""
