"""The verdict on a store: its problems in words, and the first line if none is an alarm."""
