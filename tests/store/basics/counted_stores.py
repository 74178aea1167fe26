"""The counts of tasks that the monitor shows."""

from dura.monitor import Monitor
from support.stores.stores import Address


def seen(path: Address) -> dict[tuple[str, str, str], int]:
    """What the monitor shows."""
    with Monitor(path) as monitor:
        return {(row.queue, row.name, row.state): row.count for row in monitor.snapshot().counts}
