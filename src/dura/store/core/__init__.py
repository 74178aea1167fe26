"""What all operations stand on: connections, transactions, the write queue, and the rows that any of them may write."""
