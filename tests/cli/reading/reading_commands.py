"""The commands that only read a store."""

LOOKS = ("status", "tasks", "leases", "sleeping", "events", "state", "audit")
