"""A row that cannot be read only affects its own task, which fails with a reason. `check` says where the value is."""

import shutil
import threading
import traceback
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from dura import ActionRefused, Context, DamagedValue, DurableEngine, Step, process_task, run_workers
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from dura.store.steps import checkpoints
from faults.damaged_stores.damaged_rows import HANDLERS, Scene, cells, loosen, of_victims, spoil, stock
from faults.damaged_stores.entry_points import EVERYTHING, once, once_as_json, reading_command
from store.basics.counted_stores import seen
from support.processes.waiting import wait_until
from support.runner.searching import SOAK_SEED
from support.scenarios import conversations, stalled
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import plain, rows

pytestmark = [pytest.mark.search, pytest.mark.slow]

# Fixtures of the shared tests.

EVERY: Final = 19
"""Every how many-th value is damaged."""


@pytest.mark.parametrize("kind", ["new", "upgraded"])
def test_a_damaged_row_stops_no_other_task(path: Path, kind: str, count: Count) -> None:
    kept = stock(path, ManualClock())
    if kind == "upgraded":
        loosen(path)
    for number, (table, column, damage) in enumerate(cells(path)):
        if number % EVERY == (SOAK_SEED + len(kind)) % EVERY:
            scene = replace(kept, path=path.with_name(f"{number}.db"))
            shutil.copy(path, scene.path)
            if spoil(scene.path, table, column, damage, of_victims(scene, table)):
                try:
                    survives(scene, f"{table}.{column}", damage, number)
                except Exception as error:
                    raise AssertionError(f"{damage} in {table}.{column}") from error
                count("damaged columns", 1)
            scene.path.unlink()


def test_a_run_without_a_queue_is_listed_among_the_queues(path: Path) -> None:
    scene = stock(path, ManualClock())
    assert spoil(path, "runs", "queue", "nothing", of_victims(scene, "runs"))
    assert once(path, scene.sound[0]) == "exit 0"


def test_a_column_whose_name_has_got_a_capital_letter_is_read(path: Path) -> None:
    scene = stock(path, ManualClock())
    with plain(path) as connection:
        connection.execute("PRAGMA writable_schema = ON")
        connection.execute(
            "UPDATE sqlite_schema SET sql = replace(sql, 'run_id', 'Run_id') WHERE name = 'runs'"
        )
    assert once(path, scene.sound[0]) == "exit 0"


def test_a_run_that_waits_for_a_number_instead_of_an_event_is_listed(path: Path) -> None:
    scene = stock(path, ManualClock())
    assert spoil(path, "runs", "wake_event", "a number", "state = 'sleeping'")
    assert once(path, scene.sound[0]) == "exit 0"


def test_a_damaged_message_or_item_stops_no_other_task(path: Path, clock: ManualClock, count: Count) -> None:
    with closing(DurableEngine(path, clock=clock, synchronous="NORMAL")) as engine:
        victim, sound = (conversations.begin(engine).task_id for _ in range(2))
    clock.advance(3600)
    own = [each for each in cells(path) if each[0] in ("dura_messages", "dura_items")]
    numbers = [each for each in own if each[:2] == ("dura_items", "number")]
    for table, column, damage in dict.fromkeys(own[SOAK_SEED % EVERY :: EVERY] + numbers):
        where = f"{damage} in {table}.{column}"
        copy = Path(shutil.copy(path, path.with_name(f"{where}.db")))
        if not spoil(copy, table, column, damage, f"task_id = '{victim}'"):
            continue
        with closing(DurableEngine(copy, clock=clock, synchronous="NORMAL")) as engine:
            told = [breach for finding in engine.check() for breach in finding.breaches]
            if damage in ("no UTF-8", "a BLOB"):
                assert any(breach.startswith(f"{table}.{column} ") for breach in told), where
            app = conversations.application(engine)
            stalled.work(engine, app)
            assert engine.get_task(sound).result == ["one", "two", "three"], where
            assert len(list(app.tasks["chat"].handle(sound).stream())) == 7, where
        count("damaged columns", 1)


def test_a_damaged_failed_call_stops_no_task(path: Path, clock: ManualClock, count: Count) -> None:
    def order(ctx: Context) -> None:
        ctx.step(Step("pay", attempts=2), stalled.throw, OSError("down"))

    with closing(DurableEngine(path, clock=clock, synchronous="NORMAL")) as engine:
        victim, app = stalled.begin(engine, order)
    clock.advance(3600)
    own = [each for each in cells(path) if each[0] == "dura_failed_calls"]
    positions = [each for each in own if each[1] == "position"]
    for table, column, damage in dict.fromkeys(own[SOAK_SEED % EVERY :: EVERY] + positions):
        where = f"{damage} in {table}.{column}"
        copy = Path(shutil.copy(path, path.with_name(f"{where}.db")))
        if not spoil(copy, table, column, damage, "true"):
            continue
        with closing(DurableEngine(copy, clock=clock, synchronous="NORMAL")) as engine:
            if damage in ("no UTF-8", "a BLOB"):
                told = [breach for finding in engine.check() for breach in finding.breaches]
                assert any(breach.startswith(f"{table}.{column} ") for breach in told), where
            app.use(engine)
            stalled.work(engine, app)
            assert engine.get_task(victim).state == "failed", where
        with Monitor(copy, clock=clock) as monitor:
            detail = monitor.snapshot(Want(task_id=victim)).task
        assert detail is not None
        assert 2 in [call.number for call in detail.failed_calls], where
        count("damaged columns", 1)


def test_a_damaged_store_of_1_3_0_is_upgraded_anyway(path: Path, clock: ManualClock, count: Count) -> None:
    for table, column, damage in list(cells(RELEASE_1_3_0))[SOAK_SEED % EVERY :: EVERY]:
        shutil.copy(RELEASE_1_3_0, path)
        if "number" not in damage and spoil(path, table, column, damage, "rowid % 3 = 0"):
            engine = DurableEngine(path, clock=clock, synchronous="NORMAL")
            engine.check()
            for _ in range(200):
                task = engine.claim_task(worker_id="w")
                if task is None:
                    break
                engine.complete_run(run_id=task.run_id)
            assert engine.claim_task(worker_id="w") is None, f"{damage} in {table}.{column}"
            engine.close()
            count("damaged columns", 1)


def survives(scene: Scene, column: str, damage: str, number: int = 0) -> None:
    """Drain the store, and see what became of whom."""
    clock = ManualClock()
    engine = DurableEngine(scene.path, clock=clock, synchronous="NORMAL")
    told = [breach for finding in engine.check() for breach in finding.breaches]
    if is_wrong(scene.path, column, damage):
        assert any(breach.startswith(f"{column} ") for breach in told), told
    look(scene, number)
    clock.advance(61)
    engine.emit_event(event_name="go", payload=1)
    drain(engine, clock)
    assert [task for task in scene.sound if engine.get_task(task).state != "completed"] == []
    left = rows(scene.path, "SELECT COUNT(*) FROM runs WHERE state IN ('pending', 'running', 'sleeping')")
    assert left == [(0,)], "some neither completed nor failed"
    assert engine.task_counts_by_state()["completed"] >= len(scene.sound)
    look(scene, number + 1)
    engine.close()


def drain(engine: DurableEngine, clock: ManualClock) -> None:
    """Work until nothing is due any more."""
    for seconds in (130, 130, 4_000, 130, 130, 130):
        for _ in range(100):
            engine.seconds_until_due()
            task = engine.claim_task(worker_id="w")
            if task is None:
                break
            process_task(engine, handlers=HANDLERS, task=task)
        else:
            raise AssertionError("there is no end of it")
        clock.advance(seconds)


def look(scene: Scene, number: int) -> None:
    """The monitor, and one of the commands, show the sound tasks."""
    with Monitor(scene.path) as monitor:
        found = monitor.snapshot(replace(EVERYTHING, tasks=TaskQuery(limit=1_000)))
        assert found.tasks is not None
        assert {task.task_id for task in found.tasks.tasks} >= set(scene.sound)
        for task in scene.sound[:2]:
            assert monitor.snapshot(Want(task_id=task)).task is not None
    entry = (once, once_as_json, *map(reading_command, range(20)))[number % 22]
    assert not entry(scene.path, scene.sound[0]).startswith("exit 3"), entry


def test_a_pool_goes_on_past_rows_that_cannot_be_read(path: Path) -> None:
    engine = DurableEngine(path)
    tasks = [engine.spawn_task(name="job", params=n, priority=n % 3).task_id for n in range(60)]
    broken = tasks[::7]
    with plain(path) as other:
        other.executemany(
            "UPDATE tasks SET params = CAST(x'22ff22' AS TEXT) WHERE task_id = ?", [(t,) for t in broken]
        )
    stop = threading.Event()
    pool = threading.Thread(
        target=run_workers,
        args=(engine,),
        kwargs={
            "handlers": {"job": lambda _, task: task.params}, "worker_count": 4, "handle_signals": False, "stop_event": stop,
        },
    )  # fmt: skip
    pool.start()
    try:
        wait_until(lambda: set(engine.task_counts_by_state()) == {"completed", "failed"})
    finally:
        stop.set()
        pool.join()
    for number, task in enumerate(tasks):
        info = engine.get_task(task)
        assert info.state == ("failed" if task in broken else "completed"), info
        assert info.result == (None if task in broken else number)
        assert task not in broken or "tasks.params is not UTF-8 text" in info.failure_reason["message"]
    assert len(engine.check()[0].breaches) == len(broken)
    with pytest.raises(ActionRefused):
        engine.requeue_task(tasks[1])
    engine.requeue_task(broken[0])
    assert engine.claim_task(worker_id="w") is None
    kept = rows(path, "SELECT DISTINCT CAST(params AS BLOB) FROM tasks WHERE state = 'failed'")
    assert kept == [(b'"\xff"',)], "what cannot be read is not written anew"


def test_an_error_does_not_keep_the_store_as_it_was(engine: DurableEngine, path: Path) -> None:
    task = started(engine)
    engine.checkpoint(task_id=task.task_id, step_name="a", fn=lambda: 1)
    with plain(path) as other:
        other.execute("UPDATE checkpoints SET checkpoint_name = CAST(x'ff' AS TEXT)")
    with pytest.raises(DamagedValue) as kept:
        engine.database.read(lambda connection: checkpoints.used(connection, task.task_id))
    with plain(path) as other:
        other.execute("UPDATE checkpoints SET checkpoint_name = 'b', state = '2'")
    assert engine.get_checkpoint(task_id=task.task_id, step_name="b") == 2
    assert "\\xff" not in "".join(traceback.format_exception(kept.value))


def is_wrong(path: Path, column: str, damage: str) -> bool:
    """Whether the schema's page forbids the value there; only what is sure."""
    table, _, name = column.partition(".")
    if damage in ("no UTF-8", "a BLOB"):
        return True
    if name.endswith("_at"):
        return damage != "nothing"
    [(declared,)] = rows(path, f"SELECT type FROM pragma_table_info('{table}') WHERE name = '{name}'")
    return damage == "a large number" or (damage == "a number" and declared != "INTEGER")


def test_a_task_whose_name_is_not_utf_8_is_counted_by_what_can_be_read_of_it(
    engine: DurableEngine, path: Path
) -> None:
    started(engine, name="a", queue="x")
    with plain(path) as other:
        other.execute("UPDATE tasks SET task_name = CAST(x'61ff0062' AS TEXT)")
    engine.check(repair=True)
    assert engine.task_counts_by_name_and_state() == {"a\\xff\x00b": {"running": 1}}
    assert seen(path) == {("x", "a\\xff\x00b", "running"): 1}
    with plain(path) as other:
        other.execute("UPDATE tasks SET task_name = 'a'")
    engine.check(repair=True)
