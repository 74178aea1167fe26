"""The codecs, each of which converts the values of one type to JSON and back.

Begin at `codec`, and then read `builder`.
"""
