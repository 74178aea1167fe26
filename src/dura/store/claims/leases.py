"""Renews the lease of a claim, and says when the next renewal is due. `workers/leases.py` does that for a pool."""

from functools import lru_cache
from typing import Final

from dura.base.clock import add_seconds
from dura.db.transaction import Transaction

_RENEWAL_PART: Final = 0.1
"""The fraction of a lease that must pass before it is renewed. This saves quick steps an index write."""

LEASE: Final = "SELECT claim_expires_at FROM runs WHERE run_id = ? AND +state = 'running' AND claim_token = ?"


def renew_lease(tx: Transaction, run_id: str, token: int, seconds: float) -> str:
    """Extend the lease of a live claim to `seconds` from now, if at least a tenth of it has passed.

    Returns:
        When the lease must next be renewed, or an empty string if the claim is no longer live.
    """
    tx.lock_runs([run_id])
    row = tx.execute(LEASE, (run_id, token)).fetchone()
    if row is None:
        return ""
    expires_at: str = row[0]
    if expires_at < add_seconds(tx.now, (1 - _RENEWAL_PART) * seconds):
        expires_at = add_seconds(tx.now, seconds)
        tx.execute("UPDATE runs SET claim_expires_at = ? WHERE run_id = ?", (expires_at, run_id))
    return next_renewal(expires_at, seconds)


@lru_cache(16)  # Claims that are made together expire together.
def next_renewal(expires_at: str, seconds: float) -> str:
    """When a lease of this length that ends at `expires_at` has to be renewed."""
    return add_seconds(expires_at, (_RENEWAL_PART - 1) * seconds)
