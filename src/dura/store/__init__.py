"""The store: the only modules that contain SQL.

From the bottom up: `core`, `lifecycle`, `operations`, `upkeep`, `queries`. Their functions take an open
transaction and never read a clock. `sqlite` and `postgres` have what differs between the databases:
connections, commits, errors and the schema. `copying` joins two stores.
"""
