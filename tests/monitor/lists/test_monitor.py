"""The monitor beside a real engine: each snapshot is consistent and complete, and changes nothing."""

import json
import os
import re
import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from dura import DurableEngine, RetryStrategy, WorkflowSuspended
from dura.errors import StoreNotFound, StoreTooNew
from dura.monitor import Monitor
from dura.records import Snapshot, TaskQuery, Want
from monitor.lists import monitored
from monitor.lists.monitored import EVERYTHING, park
from support.processes.waiting import wait_until
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain

pytestmark = [pytest.mark.core, pytest.mark.server]

monitor = monitored.monitor


def after(clock: ManualClock, seconds: float) -> datetime:
    return clock() + timedelta(seconds=seconds)


# --- the parts --------------------------------------------------------------------------------------------------------


def test_new_store_is_empty(monitor: Monitor, clock: ManualClock, path: Address) -> None:
    snapshot = monitor.snapshot(EVERYTHING)
    assert snapshot.counts == ()
    assert snapshot.counts_exact
    assert snapshot.ready == 0
    assert snapshot.oldest_due is None
    assert snapshot.taken_at == clock()
    assert snapshot.file.path == str(path)
    assert snapshot.file.origin == "dura"
    assert snapshot.file.reading == "live"
    assert snapshot.tasks is not None
    assert snapshot.tasks.tasks == ()
    assert snapshot.truncated == ()


def test_counts_are_by_queue_name_and_state(engine: DurableEngine, monitor: Monitor) -> None:
    started(engine, name="mail", queue="slow")
    for name in ("mail", "mail", "report"):
        engine.spawn_task(name=name, params=None)
    counts = [(row.queue, row.name, row.state, row.count) for row in monitor.snapshot().counts]
    assert counts == [
        ("default", "mail", "pending", 2),
        ("default", "report", "pending", 1),
        ("slow", "mail", "running", 1),
    ]
    assert monitor.snapshot().totals() == {"pending": 3, "running": 1}


def test_ready_is_what_is_pending_and_sleepers_that_are_due(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    engine.spawn_task(name="job", params=None, available_after=timedelta(seconds=10))
    clock.advance(5)
    spawned_at = clock()
    engine.spawn_task(name="job", params=None, priority=-3)
    engine.spawn_task(name="job", params=None, queue="mail", priority=7)
    assert monitor.snapshot().ready == engine.ready_run_count() == 2
    assert monitor.snapshot().oldest_due == spawned_at
    clock.advance(20)
    engine.spawn_task(name="job", params=None, priority=9)
    assert monitor.snapshot().ready == engine.ready_run_count() == 4
    assert monitor.snapshot().oldest_due == spawned_at
    assert monitor.snapshot(Want(tasks=TaskQuery(state="pending", limit=1))).oldest_due == spawned_at


def test_oldest_due_looks_at_every_priority_of_every_queue(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    first = clock()
    for queue, priority in ((queue, priority) for queue in ("b", "a") for priority in (-5, 5, 0)):
        engine.spawn_task(name="job", params=None, queue=queue, priority=priority)
        clock.advance(1)
    assert monitor.snapshot().oldest_due == first


def test_leases_are_sorted_by_expiry_and_say_what_happens_then(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    late = started(engine, name="late", lease=501, max_attempts=3)
    clock.advance(1)
    soon = started(engine, name="soon", lease=60, max_reclaims=0)
    leases = monitor.snapshot(Want(leases=10)).leases
    assert [lease.name for lease in leases] == ["soon", "late"]
    assert [lease.expires_at for lease in leases] == [after(clock, 60), after(clock, 500)]
    assert [lease.fails_at_expiry for lease in leases] == [True, False]
    assert leases[0].claim_token == soon.claim_token
    assert (leases[1].run_id, leases[1].max_attempts, leases[1].worker_id) == (late.run_id, 3, "w1")
    assert len(monitor.snapshot(Want(leases=1)).leases) == 1


def test_sleepers_say_what_ends_their_sleep(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    park(engine, started(engine, name="waits"), "approved", timeout=40)
    park(engine, started(engine, name="waits-for-ever"), "approved")
    with suppress(WorkflowSuspended):
        task = started(engine, name="naps")
        engine.sleep(
            run_id=task.run_id,
            task_id=task.task_id,
            step_name="nap",
            seconds=30,
            claim_token=task.claim_token,
        )
    task = started(
        engine, name="backs-off", retry=RetryStrategy(kind="fixed", base_seconds=20, jitter_factor=0)
    )
    engine.fail_run(run_id=task.run_id, reason={"type": "Oops"}, claim_token=task.claim_token)
    task = started(engine, name="unknown")
    engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
    engine.spawn_task(name="later", params=None, available_after=timedelta(seconds=10))

    found = {sleeper.name: sleeper for sleeper in monitor.snapshot(Want(sleepers=10)).sleepers}
    assert {name: sleeper.cause for name, sleeper in found.items()} == {
        "waits": "event",
        "waits-for-ever": "event",
        "naps": "sleep",
        "backs-off": "backoff",
        "unknown": "deferred",
        "later": "delay",
    }
    assert found["waits"].due_at == after(clock, 40)
    assert (found["waits"].event_name, found["waits"].step_name) == ("approved", "approval")
    assert found["waits-for-ever"].due_at is None
    assert found["naps"].event_name is None
    assert (found["naps"].due_at, found["naps"].step_name) == (after(clock, 30), "nap")
    assert (found["backs-off"].due_at, found["backs-off"].attempt) == (after(clock, 20), 2)
    assert found["unknown"].deferrals == 1
    order = [sleeper.name for sleeper in monitor.snapshot(Want(sleepers=10)).sleepers]
    assert order[1:] == ["later", "backs-off", "naps", "waits", "waits-for-ever"]
    assert not any(sleeper.stray for sleeper in found.values())


def test_waits_are_grouped_by_event_with_the_soonest_deadline_first(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    park(engine, started(engine, name="never"), "b-never")
    park(engine, started(engine, name="late"), "a-together", timeout=100)
    park(engine, started(engine, name="soon"), "a-together", timeout=50)
    park(engine, started(engine, name="alone"), "c-alone", timeout=70)
    awaited = monitor.snapshot(Want(awaited=10)).awaited
    assert [(event.event_name, event.waiter_count) for event in awaited] == [
        ("a-together", 2),
        ("c-alone", 1),
        ("b-never", 1),
    ]
    assert [waiter.name for waiter in awaited[0].waiters] == ["soon", "late"]
    assert awaited[0].soonest_timeout == after(clock, 50)
    assert awaited[2].soonest_timeout is None
    assert not any(event.capped for event in awaited)
    assert [event.event_name for event in monitor.snapshot(Want(awaited=1)).awaited] == ["a-together"]


def test_wait_whose_run_was_woken_waits_no_more(engine: DurableEngine, monitor: Monitor) -> None:
    task = started(engine)
    park(engine, task, "approved")
    engine.emit_event(event_name="approved", payload=1)
    snapshot = monitor.snapshot(Want(awaited=10, task_id=task.task_id))
    assert snapshot.awaited == ()
    assert snapshot.task is not None
    assert [(wait.event_name, wait.waiting) for wait in snapshot.task.waits] == [("approved", False)]


def test_more_waiters_of_one_event_than_are_shown_are_counted(
    engine: DurableEngine, monitor: Monitor
) -> None:
    for _ in range(60):
        park(engine, started(engine), "approved")
    (event,) = monitor.snapshot(Want(awaited=10)).awaited
    assert (event.waiter_count, len(event.waiters)) == (60, 50)


def test_one_event_is_found_by_its_exact_name_however_many_others_there_are(
    engine: DurableEngine, monitor: Monitor
) -> None:
    for number in range(3):
        park(engine, started(engine, name=f"task{number}"), f"approved:{number}", timeout=50 + number)
    engine.emit_event(event_name="shipped", payload=1)
    engine.emit_event(event_name="shipped:2", payload=2)
    waited = monitor.snapshot(Want(awaited=1, event="approved:2"))
    assert [event.event_name for event in waited.awaited] == ["approved:0"]
    assert waited.event is None
    assert waited.event_waits is not None
    assert [waiter.name for waiter in waited.event_waits.waiters] == ["task2"]
    emitted = monitor.snapshot(Want(events=1, event="shipped"))
    assert emitted.event is not None
    assert (emitted.event.payload, emitted.event_waits) == ("1", None)
    assert monitor.snapshot(Want(event="SHIPPED")).event is None


def test_awaited_events_are_found_by_a_part_of_their_name(engine: DurableEngine, monitor: Monitor) -> None:
    for number in range(3):
        park(engine, started(engine), f"approved:{number}", timeout=50 + number)
    for part, found in (("D:2", ["approved:2"]), ("approved", ["approved:0"]), ("_", [])):
        awaited = monitor.snapshot(Want(awaited=1, events_like=part)).awaited
        assert [event.event_name for event in awaited] == found


def test_events_are_listed_latest_first_and_found_by_a_part_of_their_name(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    engine.emit_event(event_name="approved:1", payload={"by": "ana"}, actor="ana", reason="fine")
    clock.advance(5)
    engine.emit_event(event_name="50%_off")
    events = monitor.snapshot(Want(events=10)).events
    assert [(event.event_name, event.payload, event.emitted_by) for event in events] == [
        ("50%_off", "null", None),
        ("approved:1", '{"by": "ana"}', "ana"),
    ]
    assert events[0].emitted_at == clock()
    for part, found in (("APPR", ["approved:1"]), ("%", ["50%_off"]), ("_", ["50%_off"]), ("x", [])):
        assert [
            event.event_name for event in monitor.snapshot(Want(events=10, events_like=part)).events
        ] == found


def test_memory_is_shown_by_namespace_and_the_audit_latest_first(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    engine.set_state_many(namespace="poller", items={"b": 2, "a": [1]})
    engine.set_state(namespace="seen", key="x", value=True)
    for event in ("one", "two"):
        engine.emit_event(event_name=event, actor="ana", reason="because")
    snapshot = monitor.snapshot(EVERYTHING)
    keys = {row.namespace: row.keys for row in snapshot.namespaces if not row.namespace.startswith("dura.")}
    assert keys == {"poller": 2, "seen": 1}
    assert [(row.key, row.value, row.updated_at) for row in snapshot.state] == [
        ("a", "[1]", clock()),
        ("b", "2", clock()),
    ]
    entries = [json.loads(row.value) for row in snapshot.audit]
    assert [(entry["target"], entry["actor"], entry["reason"]) for entry in entries] == [
        ("two", "ana", "because"),
        ("one", "ana", "because"),
    ]


def test_value_that_is_too_long_for_a_list_is_cut_with_a_mark(
    engine: DurableEngine, monitor: Monitor
) -> None:
    engine.set_state(namespace="poller", key="big", value="x" * 100_000)
    (row,) = monitor.snapshot(Want(namespace="poller")).state
    assert len(row.value) < 70_000
    assert row.value.endswith("x…")


def test_failures_are_newest_first(engine: DurableEngine, monitor: Monitor, clock: ManualClock) -> None:
    for number in range(3):
        task = started(engine, name=f"job{number}", max_attempts=1)
        engine.fail_run(
            run_id=task.run_id, reason={"type": "Oops", "n": number}, claim_token=task.claim_token
        )
        clock.advance(1)
    failures = monitor.snapshot(Want(failures=2)).failures
    assert [failure.failure_reason["n"] for failure in failures] == [2, 1]
    assert failures == tuple(engine.recent_failures(limit=2))


def test_throughput_counts_what_was_settled_in_each_stretch(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    for seconds in (0, 0, 25):
        clock.advance(seconds)
        task = started(engine)
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    task = started(engine, max_attempts=1)
    engine.fail_run(run_id=task.run_id, reason={}, claim_token=task.claim_token)
    clock.advance(15)
    throughput = monitor.snapshot(Want(throughput=True)).throughput
    assert throughput is not None
    assert (throughput.bucket_seconds, throughput.ends_at) == (10.0, clock())
    assert throughput.completed == (0,) * 55 + (2, 0, 0, 1, 0)
    assert throughput.failed == (0,) * 55 + (0, 0, 0, 1, 0)
    clock.advance(590)
    throughput = monitor.snapshot(Want(throughput=True)).throughput
    assert throughput is not None
    assert throughput.completed == (0,) * 60, "the earliest stretch begins after them"


def test_a_failure_has_happened_although_its_task_was_retried_or_requeued(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    retried, requeued = started(engine, max_attempts=2), started(engine, max_attempts=1)
    for task in (retried, requeued):
        engine.fail_run(run_id=task.run_id, reason={}, claim_token=task.claim_token)
    engine.requeue_task(requeued.task_id)
    throughput = monitor.snapshot(Want(throughput=True)).throughput
    assert throughput is not None
    assert throughput.failed == (0,) * 59 + (2,)


# --- workers ----------------------------------------------------------------------------------------------------------


def test_workers_hold_leases_or_settled_within_the_hour(
    engine: DurableEngine, monitor: Monitor, clock: ManualClock
) -> None:
    def settle(worker: str, *, well: bool) -> None:
        engine.spawn_task(name="job", params=None, max_attempts=1)
        task = claim(engine, worker_id=worker)
        if well:
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        else:
            engine.fail_run(run_id=task.run_id, reason={}, claim_token=task.claim_token)

    settle("long-gone", well=True)
    clock.advance(3601)
    settle("busy", well=True)
    settle("busy", well=False)
    settle("idle", well=True)
    clock.advance(10)
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id="busy")
    workers = monitor.snapshot(Want(workers=True)).workers
    assert [(row.worker_id, row.leases, row.completed, row.failed) for row in workers] == [
        ("busy", 1, 1, 1),
        ("idle", 0, 1, 0),
    ]
    assert [row.last_seen for row in workers] == [clock(), after(clock, -10)]
    assert {row.presence for row in workers} == {"unknown"}
    assert not any(row.sampled for row in workers)


def test_worker_of_this_host_is_alive_or_gone(engine: DurableEngine, monitor: Monitor) -> None:
    done = subprocess.Popen([sys.executable, "-c", ""])
    done.wait()
    waiting = subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE)
    host = socket.gethostname()
    expected = {
        f"{host}:{os.getpid()}:w1": "alive",
        f"{host}:{waiting.pid if sys.platform == 'win32' else 1}:w1": "alive",
        f"{host}:{done.pid}:w1": "gone",
        f"{host}:w1": "unknown",
        f"{host}:0:w1": "unknown",
        f"{host}:{'9' * 30}:w1": "unknown",
        f"elsewhere:{done.pid}:w1": "unknown",
        "worker_0": "unknown",
    }
    with waiting:
        for worker in expected:
            engine.spawn_task(name="job", params=None)
            claim(engine, worker_id=worker)
        found = {row.worker_id: row.presence for row in monitor.snapshot(Want(workers=True)).workers}
    assert found == expected


@pytest.mark.skipif(sys.platform != "linux", reason="locks of open file descriptions")
def test_worker_of_a_pool_is_alive_as_long_as_the_pool_whatever_its_host_and_process(
    engine: DurableEngine, monitor: Monitor
) -> None:
    lock = engine.database.pool_lock()
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=f"elsewhere:1:worker_0{lock.suffix}")
    assert monitor.snapshot(Want(workers=True)).workers[0].presence == "alive"
    lock.release()
    wait_until(lambda: monitor.snapshot(Want(workers=True)).workers[0].presence == "gone")


def test_a_killed_worker_that_nobody_has_reaped_is_gone(engine: DurableEngine, monitor: Monitor) -> None:
    victim = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=f"{socket.gethostname()}:{victim.pid}:w1")
    assert monitor.snapshot(Want(workers=True)).workers[0].presence == "alive"
    victim.kill()
    wait_until(lambda: monitor.snapshot(Want(workers=True)).workers[0].presence == "gone")
    victim.communicate()


# --- one look ---------------------------------------------------------------------------------------------------------


def test_header_counts_equal_the_lists_of_the_same_look(engine: DurableEngine, monitor: Monitor) -> None:
    def write() -> None:
        for number in range(150):
            engine.spawn_task(name="job", params=None, max_attempts=1)
            task = claim(engine, worker_id="w")
            if number % 3 == 0:
                park(engine, task, f"event{number}")
            elif number % 3 == 1:
                engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        engine.close()

    def check(snapshot: Snapshot) -> None:
        totals = snapshot.totals()
        assert snapshot.tasks is not None
        assert Counter(task.state for task in snapshot.tasks.tasks) == +Counter(totals)
        assert len(snapshot.leases) == totals.get("running", 0)
        assert len(snapshot.sleepers) == totals.get("sleeping", 0)
        assert sum(event.waiter_count for event in snapshot.awaited) == totals.get("sleeping", 0)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        want = Want(leases=1000, sleepers=1000, awaited=1000, tasks=TaskQuery(limit=1000))
        while writer.is_alive():
            check(monitor.snapshot(want))
    finally:
        writer.join()
    assert monitor.snapshot().totals() == {"completed": 50, "running": 50, "sleeping": 50}


def test_unchanged_store_needs_no_new_look(engine: DurableEngine, monitor: Monitor) -> None:
    assert monitor.changed(), "nothing was looked at yet"
    monitor.snapshot()
    assert not monitor.changed()
    engine.spawn_task(name="job", params=None)
    assert monitor.changed()
    monitor.snapshot(EVERYTHING)
    assert not monitor.changed()


def test_closed_monitor_opens_again(engine: DurableEngine, monitor: Monitor) -> None:
    engine.spawn_task(name="job", params=None)
    monitor.snapshot()
    monitor.close()
    assert monitor.changed()
    assert monitor.snapshot().totals() == {"pending": 1}


@pytest.mark.posix(reason="Windows has no fork")
def test_child_of_a_fork_looks_for_itself(engine: DurableEngine, monitor: Monitor) -> None:
    engine.spawn_task(name="job", params=None)
    monitor.snapshot()
    child = os.fork()
    if child == 0:
        status = 1
        try:
            status = 0 if monitor.snapshot().totals() == {"pending": 1} else 2
        finally:
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert monitor.snapshot().totals() == {"pending": 1}


# --- what is no store -------------------------------------------------------------------------------------------------


def test_missing_file_is_never_made(tmp_path: Path) -> None:
    with pytest.raises(StoreNotFound, match="there is no such file"):
        Monitor(tmp_path / "no.db").snapshot()
    assert list(tmp_path.iterdir()) == []


def test_newer_store_is_refused_by_name(path: Address, clock: ManualClock) -> None:
    DurableEngine(path, clock=clock).close()
    with plain(path) as connection:
        connection.execute("UPDATE state SET value = '99' WHERE namespace = 'dura.schema'")
    with pytest.raises(StoreTooNew, match=f"{re.escape(str(path))}.*newer dura"):
        Monitor(path).snapshot()


# --- odd data ---------------------------------------------------------------------------------------------------------
