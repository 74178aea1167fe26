"""The store: the only modules that contain SQL.

`sqlite` and `postgres` have what differs between the databases: connections, commits, errors and the schema. Most other modules are
one kind of operation. Their functions take an open transaction and never read a clock.
"""
