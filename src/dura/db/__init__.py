"""The databases below a store: connections, transactions, the write queue and the migrations."""
