"""Hands runs to workers and takes them back: claims, leases, fencing tokens and settlements.

Begin at `claim_runs`, and then read `settle`.
"""
