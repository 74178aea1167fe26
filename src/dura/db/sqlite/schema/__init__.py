"""Creates the tables of a SQLite file, and upgrades an older file with the scripts in `../migrations`.

Begin at `open_store`.
"""
