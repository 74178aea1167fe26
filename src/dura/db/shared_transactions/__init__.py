"""Lets dura write in a transaction of the application, so that a spawn commits together with the application's rows.

A module whose name begins with a database serves only that one. Begin at `sqlite_app_connection`.
"""
