"""Reads the numbers, durations, dates and time zones that people write.

These modules raise `ValueError` and import nothing else of dura, so `dura.errors` can use them too. Begin at
`durations`.
"""
