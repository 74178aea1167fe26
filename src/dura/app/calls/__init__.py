"""The larger calls of a context or a handle, such as `map`, `send`, `publish` and transactions.

The public classes keep the documentation, and these modules do the work. Begin at `handle_calls_in_task`.
"""
