"""The commands that only read a store."""

from __future__ import annotations

LOOKS = ("status", "tasks", "leases", "sleeping", "events", "state", "audit")
