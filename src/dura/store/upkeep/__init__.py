"""Maintenance of a store: cleanup, integrity checks and repairs."""
