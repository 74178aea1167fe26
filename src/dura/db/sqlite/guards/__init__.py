"""Protects a SQLite file from forks, a deleted write-ahead log, a full disk and other programs.

Each module handles one hazard. Begin at `wal_checkpoint`.
"""
