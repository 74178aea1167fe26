"""Replaying stored tasks without calling a step or writing: `dura replay`."""
