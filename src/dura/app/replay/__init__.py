"""The decisions of a run: what is replayed, what is called, and what follows a failure. Nothing here uses a store, a clock or an event loop."""
