"""Keeping a store small and sound: cleanup, checks and repairs."""
