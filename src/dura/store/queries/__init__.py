"""What the engine and applications read without changing anything.

The monitor has its own queries, in `dura.monitor`. Begin at `engine_queries`.
"""
