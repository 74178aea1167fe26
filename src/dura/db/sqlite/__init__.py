"""The SQLite backend: its connections, its group commits and its errors. Begin at `database`."""
