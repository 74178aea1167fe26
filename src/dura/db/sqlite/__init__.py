"""The SQLite file: opening, connections, the write queue, errors, and upgrading older files."""
