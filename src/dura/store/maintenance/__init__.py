"""Work on the whole store: removing old tasks, checking the rows, and copying them to another address.

Begin at `delete_expired`.
"""
