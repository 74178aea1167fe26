"""What differs between Linux, macOS and Windows.

No other package asks which system it is on. Begin at the folders `files` and `processes`.
"""
