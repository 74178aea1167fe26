"""Text for people that does not depend on a store: safe display, time zones, command lines and their quoting.

Begin at `display`.
"""
