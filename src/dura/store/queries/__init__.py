"""The queries behind the monitor. Their functions take a `ReadTransaction` and return records.

No query may get slower as the store grows. Each query either reads a range of an index up to a LIMIT, or has
a time limit and reports when it was cut short.
"""
