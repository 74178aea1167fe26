"""The databases below a store: connections, transactions and the write queue.

This folder has the interface, which `sqlite` and `postgres` implement. Begin at `backend`.
"""
