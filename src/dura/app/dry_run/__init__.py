"""Dry runs, which replay stored tasks against new code without calling steps or writing, for `dura replay`.

Begin at `check_deploy`.
"""
