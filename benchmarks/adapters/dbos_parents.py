"""DBOS's ordinary workflows, which wait for a child and sleep between their steps."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks.adapters import Job, Step, dbos, no_steps
from benchmarks.adapters.dbos import DBOS, POLL_SECONDS
from benchmarks.mixed import HALF_OF_STEPS, SLEEP_SECONDS, same


@DBOS.workflow()  # type: ignore[untyped-decorator]
def _child(number: int) -> int:
    return number


class System(dbos.System):
    """DBOS."""

    @contextmanager
    def fleet_pool(
        self, workers: int, job: Job, *, limited: bool, poll_seconds: float = POLL_SECONDS
    ) -> Iterator[None]:
        def parent(params: int, step: Step) -> None:
            for number in range(HALF_OF_STEPS):
                step(f"before {number}", partial(same, number))
            _child(params)  # A queued child would need a thread, and waiting parents keep theirs.
            DBOS.sleep(SLEEP_SECONDS)
            for number in range(HALF_OF_STEPS):
                step(f"after {number}", partial(same, number))
            job(params, no_steps)

        with super().fleet_pool(workers, parent, limited=limited, poll_seconds=poll_seconds):
            yield
