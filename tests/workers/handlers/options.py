"""Default options of a pool's workers, for tests of parts of a pool."""

from collections.abc import Mapping

from dura import DurableEngine
from dura.workers.pool_state import PoolState
from dura.workers.run_handler import Handler


def options_of(
    engine: DurableEngine, handlers: Mapping[str, Handler] | None = None, *, lease: float = 3600
) -> PoolState:
    """Those of a pool that looks for work every second; by default it carries out jobs that do nothing."""
    return PoolState(
        engine=engine,
        handlers={"job": lambda *_: None} if handlers is None else handlers,
        claim_timeout_secs=lease,
    )
