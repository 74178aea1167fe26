"""What both databases know about the store's tables.

That is their list, their version, and the small tables that need no rules of `dura.store`. Begin at `catalog`.
"""
