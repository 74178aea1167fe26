"""The basis of all store operations: connections, transactions, the write queue, counters and the audit log."""
