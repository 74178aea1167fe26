"""What a process keeps in memory about the claims that it holds. The folder `claims` has their SQL.

Begin at `held_claim`.
"""
