"""Processes that end without being asked to stop are counted across pools."""

from __future__ import annotations

from dura import DurableEngine
from dura.records import Want
from dura.records.pools import lost_lately
from dura.store.operations.pools import SILENT_SECONDS
from dura.workers.registration import Registration
from dura.workers.worker import WorkerOptions
from support.clocks import ManualClock
from support.pools import seen


def test_a_process_is_lost_for_an_hour_unless_it_was_asked_to_stop(
    engine: DurableEngine, clock: ManualClock
) -> None:
    def lost() -> list[tuple[str, ...]]:
        snapshot = seen(engine, Want(pools=True))
        return [pool.worker_ids for pool in lost_lately(snapshot.pools, snapshot.taken_at)]

    for fate in ("killed", "killed in its drain", "stopped"):
        options = WorkerOptions(engine=engine, handlers={"job": print})
        registration = Registration(options, [fate], "")
        if fate == "killed in its drain":
            options.stop_event.set()
        registration.renew()
        if fate == "stopped":
            registration.stop()
        clock.advance(1)
    assert lost() == []
    clock.advance(SILENT_SECONDS)
    assert lost() == [("killed",)]
    clock.advance(3_600)
    assert lost() == []
