"""The records that only `Monitor` takes and returns.

Programs import them from `dura.records`. Begin at `snapshot`.
"""
