"""The lists whose rows are tasks, or their leases, waits and failures. Begin at `tasks`."""
