"""How threads and event loops wait for a database and wake each other, on both databases.

Begin at `work_signal`.
"""
