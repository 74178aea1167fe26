"""The two views of tasks that are under way: `leases` for those that run, and `sleeping` for those that wait."""
