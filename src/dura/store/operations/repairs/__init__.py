"""Requeues and cancellations of families, their plans, reruns and given results."""
