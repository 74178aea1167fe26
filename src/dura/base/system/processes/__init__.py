"""Processes, their signals, their memory and their terminal, on each operating system.

Begin at `processes`.
"""
