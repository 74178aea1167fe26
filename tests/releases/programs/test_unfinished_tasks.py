"""Today's code finishes the tasks that a release has begun, and repeats nothing that the release has recorded."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from typing import Any

import pytest

from dura import ActionRefused, DurableEngine, Finding, Item
from dura.app import handler
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.problems.problem import Kind
from dura.records import Want
from releases.programs import handlers
from releases.programs.cases import CASES
from releases.programs.program import act, application, work
from releases.stores.dumps import restore
from releases.stores.stored_schemas import store_of
from releases.stores.world import EARLY_RELEASES, HOUR, RELEASES, VALUE, World, until
from support.postgres.server import LocalServer
from support.stores.claims import claim
from support.stores.stores import Address, dump, rows

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("shared_sessions")]

ON_SERVERS = (RELEASES[0], "2.13.0", "3.0.0", "4.0.0", "4.1.0")
"""The stores that CI finishes on PostgreSQL. It finishes the others there before a release."""

STORES = [pytest.param(each, marks=[pytest.mark.server] if each in ON_SERVERS else []) for each in RELEASES]

SINCE_2_1 = RELEASES[RELEASES.index("2.1.0") :]
SINCE_2_2 = RELEASES[RELEASES.index("2.2.0") :]


KEPT = {
    "tasks": "task_id, task_name, params, state, attempts, enqueue_at, completed_payload, idempotency_key, queue",
    "runs": "run_id, task_id, attempt, state, available_at, claimed_by, priority",
    "checkpoints": "task_id, checkpoint_name, state",
    "waits": "run_id, step_name, event_name, timeout_at",
    "events": "event_name, payload, emitted_at",
    "state": "namespace, key, value",
    "step_attempts": "task_id, step_name, failures, due_at",
    "dura_failed_calls": "task_id, step_name, number, error",
    "dura_messages": "task_id, number, topic, key, read_at, value",
    "dura_items": "task_id, number, stream, value",
    "dura_schedules": "name, task_name, due_at",
    "dura_rate_slots": "rate_key, position, free_at",
    "dura_discrepancies": "task_id, kind, step_name",
}
"""The columns that an upgrade must leave as they are. If a migration moves some, compare them in their new place."""

WAITING_JOBS = "SELECT task_id FROM tasks WHERE task_name LIKE '%waiting_without_a_context'"

DUE_LATER = {
    *("sleeping", "retry_after", "polling", "deadline"),
    *("rate_of_a_step", "rate_of_a_task", "debouncing", "message_set_aside"),
}
"""The cases that must still be asleep after half an hour."""


@dataclass(frozen=True)
class Finished:
    address: Address
    engine: DurableEngine
    recorded: World
    world: World
    lost_rows: dict[str, set[tuple[Any, ...]]]
    """By table, the rows that the upgrade has deleted or changed."""
    findings: tuple[Finding, ...]
    """Right after the upgrade."""
    early_states: dict[str, str]
    """After half an hour."""
    shown: dict[str, list[str]]
    """By a reader that began under the release, and has resumed at the end."""


def kept_rows(
    address: Address, tables: Iterable[str], *, upgraded: bool = False
) -> dict[str, set[tuple[Any, ...]]]:
    """These leave out the engine's own rows in `state`. No release has to keep the report of a guess."""
    conditions = {
        "state": "WHERE namespace NOT LIKE 'dura.%'",
        # The upgrade finishes the cancellation of one family, and fails the tasks that wait without a context.
        "runs": f"WHERE task_id NOT IN ({WAITING_JOBS} OR params LIKE '%half_cancelled_family%')",
        "tasks": f"WHERE task_id NOT IN ({WAITING_JOBS})",
        "waits": f"WHERE task_id NOT IN ({WAITING_JOBS})",
        "dura_discrepancies": "WHERE kind NOT IN ('map', 'started_again', 'child_not_undone', 'may_have_happened')",
        # The marks of irreversible steps have moved to `dura_calls`.
        "checkpoints": "WHERE checkpoint_name NOT LIKE 'begins irreversible step: %'",
    }
    names = {"step_attempts": "dura_calls"} if upgraded else {}
    return {
        table: set(
            rows(address, f"SELECT {KEPT[table]} FROM {names.get(table, table)} {conditions.get(table, '')}")
        )
        for table in tables
    }


@contextmanager
def finish(store: str, address: Address) -> Iterator[Finished]:
    restore(store, address)
    world = World.load(store)
    audited = set(rows(address, "SELECT key, updated_at FROM state WHERE namespace = 'dura.audit'"))
    before = kept_rows(address, KEPT.keys() & dump(address).keys())
    with closing(DurableEngine(address, clock=world.now, synchronous="NORMAL")) as engine:
        after = kept_rows(address, before, upgraded=True)
        lost_rows = {table: lost for table in before if (lost := before[table] - after[table])}
        if lost := audited - set(rows(address, "SELECT entry_id, at FROM dura_audit")):
            lost_rows["dura_audit"] = lost
        findings = engine.check()
        cases = {name: case for name, case in CASES.items() if name in world.ids}
        app = application(engine, world, cases) if "nightly" in world.ledger else None
        seen: dict[str, list[Item[Any]]] = {name: [] for name, case in cases.items() if case.shown}

        def read_streams() -> None:
            for name, items in seen.items():
                assert app is not None
                handle = app.tasks[name].handle(world.ids[name])
                for item in handle.stream(after=items[-1].number if items else 0, follow=False):
                    items[:] = [each for each in items if not item.withdraws(each)] + [item] * (
                        not item.reset
                    )

        def schedules_have_run() -> bool:
            is_added = app is not None and app.added_schedule("digest") is not None
            begun = [world.ledger[name] for name in ("nightly", "stocktaking") if name in world.ledger]
            return all(len(each) > 2 for each in begun) and ("digest" in world.ledger or not is_added)

        def work_at(*minutes: int) -> None:
            for minute in minutes:
                world.seconds = minute * 60
                handlers.work(engine, world)
                if app:
                    work(app, lambda: world.seconds < 24 * HOUR or schedules_have_run())

        read_streams()
        engine.resume_queue("paused")
        work_at(5)
        engine.emit_event(event_name="proceed", payload=VALUE)
        for case in ("failed", "cancelled"):
            engine.requeue_task(world.ids[case])
        if app:
            act(app, world, cases, "go")
        work_at(5, 10, 20, 30)
        early_states = {case: engine.get_task(task_id).state for case, task_id in world.ids.items()}
        work_at(61, 70, 140, 24 * 60)
        read_streams()
        shown = {name: [item.value for item in items] for name, items in seen.items()}
        yield Finished(address, engine, World.load(store), world, lost_rows, findings, early_states, shown)


@pytest.fixture(scope="module")
def of(
    tmp_path_factory: pytest.TempPathFactory, server: LocalServer | None
) -> Iterator[Callable[[str], Finished]]:
    """The store of a release, which is finished when a test first asks for it."""
    tried: dict[str, Finished | None] = {}

    def of(release: str) -> Finished:
        if release not in tried:
            tried[release] = None
            address = (
                tmp_path_factory.mktemp("released") / "store.db" if server is None else server.new_address()
            )
            with pytest.MonkeyPatch.context() as patch:
                # Each of a dozen pools would describe the same three hundred tasks again.
                patch.setattr(handler, "describe_task", cache(handler.describe_task))
                tried[release] = stack.enter_context(finish(store_of(release, server), address))
        return tried[release] or pytest.fail("the store could not be finished; the first failure says why")

    with ExitStack() as stack:
        yield of


@pytest.fixture(params=[*(pytest.param(each, marks=pytest.mark.sqlite) for each in EARLY_RELEASES), *STORES])
def finished(request: pytest.FixtureRequest, of: Callable[[str], Finished]) -> Finished:
    return of(request.param)


def since(first: str) -> pytest.MarkDecorator:
    """Run a test for this release and all later ones.

    An upgrade on a server is slow, so it leaves out those between this release and the last one before 3.0.
    """
    start, end = RELEASES.index(first), RELEASES.index("2.13.0")
    between = [pytest.param(each, marks=pytest.mark.sqlite) for each in RELEASES[start + 1 : end]]
    return pytest.mark.parametrize("release", [first, *between, *RELEASES[end:]])


def test_the_upgrade_loses_no_row(finished: Finished) -> None:
    assert finished.lost_rows == {}


def test_store_is_sound_after_the_upgrade_and_when_all_tasks_have_ended(finished: Finished) -> None:
    assert finished.findings == finished.engine.check() == ()
    assert set(finished.engine.task_counts_by_state()) <= {"completed", "failed", "cancelled"}


def test_handlers_finish_and_run_each_step_once(finished: Finished) -> None:
    for case, received in handlers.RECEIVED.items():
        assert finished.engine.get_task(finished.world.ids[case]).result == [VALUE, received], case
        assert finished.world.ledger[case] == ["first", "last"], case


def test_handlers_keep_their_due_times(finished: Finished) -> None:
    sleeping = {case for case in handlers.RECEIVED if finished.early_states[case] == "sleeping"}
    assert sleeping == {"asleep", "retried", "delayed", "timing out", "timed out"}


def test_keys_events_and_state_are_kept(finished: Finished) -> None:
    engine = finished.engine
    again = engine.spawn_task(name="handler", params="asleep", idempotency_key="asleep")
    assert again.task_id == finished.world.ids["asleep"]
    assert not engine.emit_event(event_name="wake up").first
    assert engine.get_state(namespace="shop", key="stock") == VALUE


@pytest.mark.parametrize("release", STORES)
def test_tasks_end_as_if_there_had_been_no_upgrade(of: Callable[[str], Finished], release: str) -> None:
    finished, found, expected = of(release), {}, {}
    for name in CASES.keys() & finished.recorded.ids.keys():
        case, task = CASES[name], finished.engine.get_task(finished.world.ids[name])
        before = finished.recorded.ledger.get(name, [])
        after = finished.world.ledger.get(name, [])[len(before) :]
        result = task.failure_reason["type"] if task.state == "failed" else task.result
        arranged = list if case.in_order else sorted
        found[name] = (arranged(before), arranged(after), task.state, result, finished.shown.get(name, []))
        effects = (arranged(each.split()) for each in (case.before, case.after))
        expected[name] = (*effects, case.state, case.result, case.shown.split())
    assert found == expected != {}


@pytest.mark.parametrize("release", STORES)
def test_tasks_keep_their_due_times(of: Callable[[str], Finished], release: str) -> None:
    states = of(release).early_states
    for name in DUE_LATER & states.keys():
        assert states[name] == states[f"async_{name}"] == "sleeping", name


@pytest.mark.parametrize("release", STORES)
def test_schedules_go_on_and_their_tasks_know_their_times(
    of: Callable[[str], Finished], release: str
) -> None:
    finished = of(release)
    expected = [f"{step} 2026-03-0{day} 00:00:00+00:00" for day in (1, 2) for step in ("begin", "end")]
    assert finished.recorded.ledger["nightly"] == expected[:1]
    assert finished.world.ledger["nightly"] == expected
    if release in SINCE_2_1:
        assert finished.world.ledger["digest"] == ["ada acme 2026-03-02 00:00:00+00:00"]
    if release in SINCE_2_2:
        assert finished.recorded.ledger["stocktaking"] == expected[:1]
        assert finished.world.ledger["stocktaking"] == expected


@pytest.mark.server
@since("2.2.0")
def test_a_stored_schedule_skips_while_the_task_of_the_release_has_not_ended(
    path: Address, server: LocalServer | None, release: str
) -> None:
    restore(store_of(release, server), path)
    world = World.load(store_of(release, server))
    world.seconds = 24 * HOUR + 1
    with closing(DurableEngine(path, clock=world.now)) as engine:
        app = application(engine, world, {})
        with app.workers(1, queues=["empty"]):
            until(lambda: app.added_schedule("stocktaking").next_at > world.now())
    assert rows(path, "SELECT count(*) FROM tasks WHERE task_name = 'stocktaking'") == [(1,)]


@pytest.mark.server
@since("2.2.0")
def test_a_stored_retention_holds_before_any_pool_has_started(
    path: Address, server: LocalServer | None, release: str
) -> None:
    restore(store_of(release, server), path)
    world = World.load(store_of(release, server))
    ids = {name: world.ids[name] for name in ("own_retention", "once_and_finished")}
    with closing(DurableEngine(path, clock=world.now)) as engine:
        for task_id in ids.values():
            engine.cancel_task(task_id, undo=False)
        for day, expected in ((29, ["own_retention"]), (31, [])):
            world.seconds = day * 24 * HOUR
            engine.cleanup(timedelta(days=1))
            kept = rows(path, "SELECT task_name FROM tasks WHERE task_id IN (?, ?)", *ids.values())
            assert [name for (name,) in kept] == expected


@pytest.mark.server
@since("2.4.0")
def test_a_stored_expectation_holds_before_any_pool_has_started(
    path: Address, server: LocalServer | None, release: str
) -> None:
    restore(store_of(release, server), path)
    world = World.load(store_of(release, server))
    DurableEngine(path, clock=world.now).close()
    for seconds, cases in ((30, []), (90, ["async_expected", "expected"])):
        world.seconds = seconds
        with Monitor(path, clock=world.now) as monitor:
            found = problems(monitor.snapshot(with_verdict(Want(complete=True))), world.now())
        late = {each.task_id for each in found if each.kind is Kind.UNMET_EXPECTATION}
        assert late == {world.ids[case] for case in cases}


@pytest.mark.server
@since(RELEASES[0])
def test_a_stored_notice_rule_holds_before_any_pool_has_started(
    path: Address, server: LocalServer | None, release: str
) -> None:
    restore(store_of(release, server), path)
    with closing(DurableEngine(path, clock=World.load(store_of(release, server)).now)) as engine:
        task_id = engine.spawn_task(name="noticed", params=None, queue="bare").task_id
        engine.fail_run(
            run_id=claim(engine, queue="bare").run_id, reason={"type": "OSError"}, retryable=False
        )
    told = rows(path, "SELECT task_name FROM tasks WHERE meta LIKE ?", f"%{task_id}%")
    assert told == ([("tell",)] if release in SINCE_2_1 else [])


@pytest.mark.server
@since("2.6.0")
def test_a_requeue_takes_a_key_back_only_when_its_new_task_has_ended(
    path: Address, server: LocalServer | None, release: str
) -> None:
    restore(store_of(release, server), path)
    world, name = World.load(store_of(release, server)), "key_passed_on"
    old, new = world.ids[f"before_{name}"], world.ids[name]
    with closing(DurableEngine(path, clock=world.now)) as engine:
        task = application(engine, world, {name: CASES[name]}).tasks[name]
        assert task.handle(key=name).task_id == new
        with pytest.raises(ActionRefused, match=new):
            engine.requeue_task(old)
        engine.cancel_task(new)
        revived = engine.requeue_task(old).task_id
        assert task.handle(key=name).task_id == revived != new


@pytest.mark.server
@since("2.7.0")
def test_the_work_that_a_release_has_left_is_reported(path, server, release):
    restore(store_of(release, server), path)
    world = World.load(store_of(release, server))
    with closing(DurableEngine(path, clock=world.now)) as engine:
        assert application(engine, world, {}).info(world.ids["failed_with_work_left"]).failed_too_late
    world.seconds = 48 * HOUR
    with Monitor(path, clock=world.now) as monitor:
        found = monitor.snapshot(with_verdict(Want(complete=True))).discrepancies
    names = {each.name for each in found if each.kind == "work_left"}
    assert names == {name for name in world.ids if name.endswith("_with_work_left")}


@pytest.mark.server
def test_a_queue_keeps_its_pause_and_its_limit(path, server):
    restore(store_of("2.13.0", server), path)
    with closing(DurableEngine(path, clock=World.load(store_of("2.13.0", server)).now)) as engine:
        assert engine.claim_task(worker_id="worker", queue="paused") is None
        assert engine.resume_queue("paused")
        first = claim(engine, queue="paused")
        assert engine.claim_task(worker_id="worker", queue="paused") is None
        engine.complete_run(run_id=first.run_id)
        assert claim(engine, queue="paused").task_id != first.task_id


@pytest.mark.server
def test_any_cleanup_finishes_the_removal_that_the_release_has_begun(path, server):
    restore(store_of("2.13.0", server), path)
    [(parent, child)] = rows(
        path, "SELECT parent_id, task_id FROM tasks WHERE task_name = 'erased' AND parent_id IS NOT NULL"
    )
    [(tasks,)] = rows(path, "SELECT count(*) FROM tasks")
    assert rows(path, "SELECT 1 FROM checkpoints WHERE task_id = ?", parent)
    with closing(DurableEngine(path, clock=World.load(store_of("2.13.0", server)).now)) as engine:
        engine.cleanup(timedelta(days=30))
        assert engine.check() == ()
    for table in ("tasks", "runs", "checkpoints"):
        assert rows(path, f"SELECT 1 FROM {table} WHERE task_id IN (?, ?)", parent, child) == []
    assert rows(path, "SELECT count(*) FROM tasks") == [(tasks - 1,)]


def discrepancies(address: Address, world: World, case: str) -> set[str]:
    with Monitor(address, clock=world.now) as monitor:
        task = monitor.snapshot(Want(task_id=world.ids[case], complete=True)).task
    return {each.kind for each in task.discrepancies}
