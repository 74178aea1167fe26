"""The changes that workers, applications and operators make to a store.

An operation is a function that runs in an open write transaction. Each module covers one subject, and its
docstring states the rules.
"""
