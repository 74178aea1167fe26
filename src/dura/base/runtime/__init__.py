"""Helpers for Python itself: locks, threads, lazy imports and context managers.

They know nothing of tasks or stores, and each can be read alone. Begin at `locks`.
"""
