"""`dura copy` moves everything, in both directions, and never leaves two stores that accept work."""

import random
import shutil
import signal
import sqlite3
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from types import FrameType
from typing import Any

import psycopg
import pytest

from cli.program.shop import Command, run_command, stock
from dura import (
    ActionRefused,
    Context,
    Debounce,
    Dura,
    DurableEngine,
    EventTimeout,
    LeaseLost,
    Rate,
    RetryAfter,
    StoreMoved,
)
from dura.app.scheduler import Scheduler
from dura.base.store_address import is_server
from dura.db.backend import Backend
from dura.db.damaged_values import columns_of
from dura.db.sqlite.schema.versions import newest_schema
from dura.store.claim_state.held_claim import claim_of
from dura.store.claims import settle_and_claim
from dura.store.maintenance.copy_store import Copy
from dura.store.operators.audit_log import Actor
from dura.store.statistics import time_series
from dura.workers.run_handler import process_task, run_handler
from dura_tui.app import DuraApp
from support.postgres import moving_app
from support.postgres.server import LocalServer
from support.processes import forked
from support.processes.waiting import wait_until
from support.scenarios import conversations, stalled
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import TABLES, dump, rows
from tui.support.harness import says

pytestmark = pytest.mark.server

Pair = tuple[Any, Any]

KILLED_AFTER_ONE_BATCH = """
import os, sys
from dura.cli import main
import dura.engine, dura.db.postgres.database
sys.setprofile(lambda frame, *_: frame.f_code.co_qualname == "_Table.stored" and os.kill(os.getpid(), 9))
main(sys.argv[1:])
"""


@pytest.fixture
def dura(capsys: pytest.CaptureFixture[str]) -> Command:
    return partial(run_command, capsys)


@pytest.fixture(params=["to a server", "to a file"])
def pair(request: pytest.FixtureRequest, tmp_path: Path, path: str) -> Pair:
    """The addresses of a source and a target, which do not exist yet."""
    file = str(tmp_path / "store.db")
    return (file, path) if request.param == "to a server" else (path, file)


def content(address: Any) -> dict[str, list[tuple[Any, ...]]]:
    """All rows with their rowids, except for those that describe the store itself and its copies."""
    with closing(newest_schema()) as schema:
        columns = {table: ", ".join(each.name for each in columns_of(schema, table)) for table in TABLES}
    found = {
        table: rows(address, f"SELECT rowid, {columns[table]} FROM {table} ORDER BY 1") for table in TABLES
    }
    own = ("dura.schema",)
    found["dura_meta"] = [row for row in found["dura_meta"] if row[1] not in ("copy", "upgrade")]
    found["state"] = [row for row in found["state"] if row[1] not in own]
    found["dura_audit"] = [row for row in found["dura_audit"] if row[4] != "copy"]
    return found


def accepts_work(address: Any) -> bool:
    with closing(DurableEngine(address)) as engine, suppress(StoreMoved):
        return engine.database.write(lambda _: True)
    return False


def copy_until(pair: Pair, transaction: int, then: Any = sys.exit) -> bool:
    """Copy, and make a call before one of the transactions; the first two set the marks. Returns whether the copy has finished."""
    numbers = count(1)

    def note(frame: FrameType, *_: object) -> None:
        if frame.f_code is Backend.write.__code__ and next(numbers) == transaction:
            then()

    source, target = (DurableEngine(each, synchronous="NORMAL") for each in pair)
    with closing(source), closing(target), suppress(SystemExit):
        before = sys.gettrace()
        sys.settrace(note)
        try:
            return bool(Copy(source.database, target.database).run(Actor(actor="ada")))
        finally:
            sys.settrace(before)
    return False


@contextmanager
def workers(log: Path, *arguments: str) -> Iterator[None]:
    program = [sys.executable, moving_app.__file__, *arguments]
    with log.open("w") as out, forked.Popen(program, stdout=out, stderr=out) as process:
        try:
            yield
        finally:
            process.kill()


def test_every_row_arrives_with_its_rowid_and_comes_back(
    dura: Command, tmp_path: Path, server: LocalServer
) -> None:
    file = tmp_path / "shop.db"
    shop = stock(file)
    with closing(DurableEngine(file)) as engine:
        engine.cancel_task(shop.running, actor="ada")
        engine.set_state_many(namespace="many", items={f"'%s? \\ ☃ {n}": "\0" for n in range(1200)})
        engine.set_state(namespace="large", key="value", value="x" * 8_000_001)
    before, addresses = (
        content(file),
        [str(file), server.new_address(), server.new_address(), str(tmp_path / "back.db")],
    )
    for source, target in pairwise(addresses):
        done = dura("copy", source, target)
        assert done.out == f"moved 8 tasks to {target}, and checked every row\n", done.err
        assert "only dura's tables were copied" in done.err
    assert content(target) == content(file) == before
    assert [accepts_work(each) for each in addresses] == [False, False, False, True]
    assert dura("audit", target).out.count("copy") >= 3


def test_schedules_metadata_debouncing_and_rate_limits_go_on_in_the_target(
    dura: Command, pair: Pair, clock: ManualClock
) -> None:
    app, done = Dura(pair[0]), list[str]()

    @app.task(rate=Rate("crm", 1, per=60))
    def call(ctx: Context, what: str) -> None:
        done.append(f"{what} for {ctx.meta['tenant']}")

    @app.task(debounce=Debounce("index", 30, at_most=300))
    def index(what: str) -> None:
        done.append(what)

    def work_after(seconds: float) -> None:
        clock.advance(seconds)
        Scheduler(app.engine, app.name, {}, app.tasks).spawn_due()
        while (task := app.engine.claim_task(worker_id="w")) is not None:
            process_task(app.engine, handlers=app.handlers(), task=task)

    for_acme = call.options(meta={"tenant": "acme"})
    with closing(DurableEngine(pair[0], clock=clock)) as source:
        app.use(source)
        app.add_schedule("hourly", 3600, for_acme, "scheduled")
        for what in ("first", "second"):
            for_acme.spawn(what)
        index.spawn("early")
        work_after(0)
    copied = dura("copy", *pair, "--json").json["rows"]
    assert (copied["dura_schedules"], copied["dura_rate_slots"], copied["waits"]) == (1, 1, 1)
    with closing(DurableEngine(pair[1], clock=clock)) as target:
        app.use(target)
        index.spawn("late")
        for_acme.spawn("third")
        work_after(31)
        assert done == ["first for acme", "late"]
        for seconds in (35, 65, 3600):
            work_after(seconds)
        assert done[2:] == ["second for acme", "third for acme", "scheduled for acme"]
        assert target.check() == ()


def test_a_conversation_goes_on_in_the_target_and_its_reader_resumes_there(
    dura: Command, pair: Pair, clock: ManualClock
) -> None:
    with closing(DurableEngine(pair[0], clock=clock)) as source:
        app = conversations.application(source)
        idle = app.tasks["chat"].spawn(1)
        busy = conversations.begin(source)
        seen = list(busy.stream(follow=False))
        assert [each.value for each in seen] == ["hello", "one", "!", "two"]
        copied = dura("copy", *pair, "--json").json["rows"]
        assert (copied["dura_messages"], copied["dura_items"], copied["waits"]) == (3, 5, 1)
        with pytest.raises(StoreMoved):
            idle.send("lost")
    clock.advance(3600)
    with closing(DurableEngine(pair[1], clock=clock)) as target:
        app = conversations.application(target)
        idle, busy = (app.tasks["chat"].handle(each.task_id) for each in (idle, busy))
        assert (idle.send("awaited"), busy.send("again", key="one")) == (True, False)
        stalled.work(target, app)
        assert (idle.result(0), busy.result(0)) == (["awaited"], ["one", "two", "three"])
        reset, *rest = busy.stream(after=seen[-1].number)
        assert [each.value for each in seen if reset.withdraws(each)] == ["two"]
        assert [each.value for each in rest] == ["two", "!", "three", "!"]
        assert target.check() == ()


def test_the_history_of_steps_arrives_and_their_keys_stay(
    dura: Command, pair: Pair, clock: ManualClock
) -> None:
    keys: list[str] = []

    def bill(ctx: Context, month: int = 1) -> None:
        keys.append(ctx.step_key("charge"))
        if month == 1:
            ctx.restart(2)
        ctx.step("charge", stalled.throw, RetryAfter(60))

    with closing(DurableEngine(pair[0], clock=clock)) as source:
        stalled.abandoned(source, clock.advance)
        stalled.branching(source, clock.advance)
        stalled.with_changed_question(source)
        task_id, app = stalled.begin(source, bill)
        minute = time_series.Period(60.0, 120.0, completed=1, ran=time_series.Durations({4: 1}))
        source.database.write(partial(time_series.replace_periods, name="bill", before=[], after=[minute]))
    before = content(pair[0])
    copied = dura("copy", *pair, "--json").json["rows"]
    assert (copied["dura_calls"], copied["dura_failed_calls"], copied["dura_series"]) == (8, 2, 1)
    assert content(pair[1]) == before
    with closing(DurableEngine(pair[1], clock=clock)) as target:
        app.use(target)
        target.wake_task(task_id)
        stalled.work(target, app)
        stalled.throttled(target)  # Its row needs a new rowid.
    assert keys[0] != keys[1] == keys[2]


def test_running_run_arrives_pending_and_its_holder_can_settle_nowhere(dura: Command, pair: Pair) -> None:
    with closing(DurableEngine(pair[0])) as source, closing(DurableEngine(pair[1])) as target:
        held = started(source, max_attempts=1, max_reclaims=0)
        assert dura("copy", *pair, "--json").json["rows"] == dict.fromkeys(TABLES, 0) | {
            "tasks": 1,
            "runs": 1,
        }
        with pytest.raises(StoreMoved, match="has moved to"):
            source.complete_run(run_id=held.run_id, claim_token=held.claim_token, result=1)
        with pytest.raises(StoreMoved):
            source.claim_task(worker_id="w2")
        connect: Any = psycopg.connect if is_server(pair[0]) else sqlite3.connect
        with closing(connect(pair[0].partition("&schema")[0])) as own, pytest.raises(StoreMoved):
            source.database.write_on(own, lambda _: None)

        assert target.task_counts_by_state() == {"pending": 1}
        again = claim(target)
        assert (again.run_id, again.attempt) == (held.run_id, 1)
        with pytest.raises(LeaseLost):
            target.complete_run(run_id=held.run_id, claim_token=held.claim_token, result=1)


def test_finished_copy_cannot_be_repeated_redirected_or_called_off(
    dura: Command, pair: Pair, server: LocalServer
) -> None:
    stock(pair[0])
    rows(pair[0], "UPDATE tasks SET rowid = rowid + 100 RETURNING 1")
    assert dura("copy", *pair).code == 0
    with closing(DurableEngine(pair[1])) as target:
        new = target.spawn_task(name="new", params=None)
    assert rows(pair[1], "SELECT rowid FROM tasks WHERE task_id = ?", new.task_id) == [(109,)]
    before, third = list(map(dump, pair)), server.new_address()
    assert f"has already moved to {pair[1]}: nothing was changed" in dura("copy", *pair).out
    assert f"has moved to {pair[1]}" in dura("copy", pair[0], third).err
    DurableEngine(third).close()
    assert f"has moved to {pair[1]}" in dura("copy", pair[0], third).err
    assert "its tasks may have run since" in dura("copy", pair[0], "--abort").err
    assert "is not empty" in dura("copy", pair[1], pair[0]).err
    assert list(map(dump, pair)) == before


def test_copy_can_be_interrupted_at_any_transaction_and_repeated(
    dura: Command, tmp_path: Path, server: LocalServer
) -> None:
    seen = set()
    for transaction in count(3):
        pair = tmp_path / f"{transaction}.db", server.new_address()
        with closing(DurableEngine(pair[0])) as source:
            source.spawn_task(name="one", params=None)
        if copy_until(pair, transaction):
            break
        assert not any(map(accepts_work, pair))
        seen.update(rows(pair[0], "SELECT json_extract(value, '$.stage') FROM dura_meta WHERE key = 'copy'"))
        assert dura("copy", *pair).code == 0
        assert content(pair[0]) == content(pair[1])
        assert list(map(accepts_work, pair)) == [False, True]
    assert seen == {("leaving",), ("moved",)}


def test_copy_that_is_called_off_stops_and_the_next_one_starts_again(
    dura: Command, pair: Pair, server: LocalServer
) -> None:
    shop = stock(pair[0])
    assert "nothing was changed" in dura("copy", pair[0], "--abort").out
    with pytest.raises(ActionRefused, match="aborted this copy in the meantime"):
        copy_until(pair, 5, lambda: dura("copy", pair[0], "--abort"))
    assert list(map(accepts_work, pair)) == [True, False]
    assert "is an unfinished copy of" in dura("copy", pair[1], "--abort").err
    DurableEngine(stranger := server.new_address()).close()
    assert "is not empty" in dura("copy", stranger, pair[1]).err

    with closing(DurableEngine(pair[0])) as source:
        source.cancel_task(shop.running)
    assert dura("copy", *pair).code == 0
    assert content(pair[0]) == content(pair[1])


def test_workers_wait_for_a_copy_and_lose_nothing_if_it_is_called_off(
    dura: Command, pair: Pair, caplog: pytest.LogCaptureFixture
) -> None:
    app = Dura(pair[0])

    @app.task(attempts=1)
    def begin_copy() -> bool:
        return copy_until(pair, 3)

    with closing(app.engine), app.workers(2):
        handle = begin_copy.spawn()
        # One worker cannot settle, and the other one is idle.
        wait_until(lambda: caplog.text.count("cannot use the store") == 2)
        assert "accepts writes again" in dura("copy", pair[0], "--abort").out
        assert handle.result(timeout=60) is False


def test_a_handler_that_a_copy_refuses_keeps_its_attempt(dura: Command, pair: Pair) -> None:
    with closing(DurableEngine(pair[0])) as engine:
        task = started(engine, max_attempts=1)
        copy_until(pair, 3)
        settlement = run_handler(
            engine, claim_of(engine.database, task), lambda *_: engine.emit_event(event_name="go")
        )
        assert settlement is not None
        dura("copy", pair[0], "--abort")
        settle_and_claim.settle(engine.database, settlement)
        assert claim(engine).run_id == task.run_id


def test_target_with_other_content_is_refused(dura: Command, pair: Pair) -> None:
    DurableEngine(pair[0]).close()
    with closing(DurableEngine(pair[1])) as target:
        target.set_state(namespace="other", key="key", value=1)
    before = list(map(dump, pair))
    done = dura("copy", *pair)
    assert (done.code, "is not empty" in done.err) == (1, True)
    assert list(map(dump, pair)) == before


@pytest.mark.parametrize(
    ("key", "why"),
    [("a\0b", "NUL"), (random.Random(1).randbytes(4000).hex(), "too long")],
    ids=["NUL", "long"],
)
def test_row_that_a_server_cannot_hold_is_named_and_the_source_stays_open(
    dura: Command, tmp_path: Path, path: str, key: str, why: str
) -> None:
    file = tmp_path / "shop.db"
    with closing(DurableEngine(file)) as source:
        tasks = [source.spawn_task(name="one", params=None, idempotency_key=each) for each in ("a", key, "c")]
    before = dump(file)
    done = dura("copy", file, path)
    assert done.code == 1
    assert f"row 2 of the table tasks ('{tasks[1].task_id}')" in done.err
    assert why in done.err
    assert dump(file) == before
    assert not accepts_work(path)


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE tasks SET params = '7'",
        "UPDATE tasks SET former_key = 'new'",
        "DELETE FROM tasks WHERE rowid = 8",
    ],
)
def test_source_that_changes_despite_its_mark_is_noticed(
    dura: Command, tmp_path: Path, path: str, change: str
) -> None:
    stock(file := tmp_path / "shop.db")
    copy_until((file, path), 5)
    rows(file, change)
    assert "differs from the source's" in dura("copy", file, path).err
    assert [accepts_work(file), accepts_work(path)] == [True, False]


def test_damaged_source_is_refused_before_it_is_marked(dura: Command, tmp_path: Path, path: str) -> None:
    stock(file := tmp_path / "shop.db")
    rows(file, "UPDATE tasks SET params = CAST(x'ff' AS TEXT)")
    assert "`dura check " in dura("copy", file, path).err
    assert accepts_work(file)


def test_store_of_1_3_0_moves_after_its_upgrade_and_keeps_no_password(
    dura: Command, tmp_path: Path, path: str
) -> None:
    file = shutil.copyfile(Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db", tmp_path / "old.db")
    target = path.replace("dura@", "dura:hunter2@")
    assert "dura upgrade" in dura("copy", file, target).err
    dura("upgrade", file)
    done = dura("copy", file, target)
    assert done.code == 0, done.err
    assert "hunter2" not in repr((done, dump(file), dump(path)))


@pytest.mark.parametrize("key", ['a"b', "a\\", "\\n", "a\nb", "\x01", "NULL", "{é,\u2028}", " "])
def test_text_arrives_unchanged_beside_nulls(dura: Command, tmp_path: Path, path: str, key: str) -> None:
    with closing(DurableEngine(file := tmp_path / "shop.db")) as source:
        source.spawn_many({"name": "one", "params": key} for _ in range(2))
    rows(file, "UPDATE tasks SET idempotency_key = ? WHERE rowid = 1", key)
    assert dura("copy", file, path).code == 0
    assert rows(path, "SELECT idempotency_key FROM tasks ORDER BY rowid") == [(key,), (None,)]


def test_store_whose_state_was_emptied_moves(dura: Command, pair: Pair) -> None:
    source, target = pair
    with closing(DurableEngine(source)) as engine:
        task = engine.spawn_task(name="one", params=None)
    rows(source, "DELETE FROM state")
    done = dura("copy", source, target)
    assert done.code == 0, done.err
    assert rows(target, "SELECT task_id FROM tasks") == [(task.task_id,)]


def test_copy_is_not_taken_for_a_backup(dura: Command, tmp_path: Path, path: str) -> None:
    assert "VACUUM INTO" in dura("copy", tmp_path / "shop.db", tmp_path / "backup.db").err
    assert {dura("copy", path, *rest).code for rest in ([], [path], ["new.db", "--abort"])} == {2}


def test_mark_waits_for_a_transaction_that_has_begun(dura: Command, tmp_path: Path, path: str) -> None:
    with closing(DurableEngine(path)) as source, ThreadPoolExecutor() as threads:
        with source.database.transaction():
            source.spawn_task(name="late", params=None)
            copying = threads.submit(dura, "copy", path, tmp_path / "new.db")
            wait_until(lambda: rows(path, "SELECT 1 FROM pg_locks WHERE NOT granted"))
        assert copying.result().out.startswith("moved 1 task to")


@pytest.mark.crash
def test_store_moves_under_live_workers_although_the_command_is_killed(
    dura: Command, pair: Pair, tmp_path: Path
) -> None:
    (source, target), old, new = pair, tmp_path / "old.log", tmp_path / "new.log"
    with closing(DurableEngine(source)) as engine:
        moving_app.app.use(engine)
        engine.pause_queue("paused")
        handles: list[Any] = [
            *map(moving_app.order.spawn, "ab"),
            moving_app.whole.spawn(),
            moving_app.letter.spawn(),
        ]
    with workers(old, source, "hold"):
        wait_until(
            lambda: (
                "holding" in old.read_text() and rows(source, "SELECT 1 FROM waits WHERE event_name = 'go'")
            )
        )
        killed = forked.run(
            [sys.executable, "-c", KILLED_AFTER_ONE_BATCH, "copy", *pair], check=False, timeout=60
        )
        assert killed.returncode == -signal.SIGKILL
        assert not any(map(accepts_work, pair))
        frozen = content(source)
        wait_until(lambda: f"cannot use the store: {source} is being moved to {target}" in old.read_text())
        assert dura("copy", *pair).code == 0
        wait_until(lambda: f"{source} has moved to {target}. The workers stop." in old.read_text())
    assert content(source) == frozen
    assert content(target)["state"] == frozen["state"]
    assert "Traceback" not in old.read_text()

    def results() -> list[Any]:
        found = dict(rows(target, "SELECT task_id, completed_payload FROM tasks"))
        return [found[handle.task_id] for handle in handles]

    with workers(new, target), closing(DurableEngine(target)) as engine:
        engine.emit_event(event_name="go")
        wait_until(lambda: results() == ["1", "1", "6", None])
        engine.resume_queue("paused")
        wait_until(lambda: all(results()) and len(content(target)["tasks"]) > len(frozen["tasks"]))
        assert engine.check() == ()
    charges = [
        line for log in (old, new) for line in log.read_text().splitlines() if line.startswith("charged")
    ]
    assert charges == ["charged a", "charged b"]


async def test_the_status_of_the_old_store_says_where_it_went(dura: Command, pair: Pair) -> None:
    source, target = pair
    DurableEngine(source).close()
    dura("copy", source, target)
    assert f"this store has moved to {target}" in dura("status", source).out
    assert "this store" not in dura("status", target).out
    async with DuraApp(source).run_test() as pilot:
        await says(pilot, "MOVED")


def test_a_caller_that_waits_for_a_result_is_told_that_the_store_has_moved(pair: Pair) -> None:
    app = Dura(pair[0])

    @app.task(name="job")
    def job() -> None: ...

    with ThreadPoolExecutor() as threads, closing(app.engine):
        handle = job.spawn()
        waiting = threads.submit(handle.result, 20)
        assert not copy_until(pair, 3)
        with pytest.raises(EventTimeout):  # The copy may still be called off.
            handle.result(0.3)
        assert copy_until(pair, 0)
        with pytest.raises(StoreMoved, match="has moved to"):
            waiting.result()


def test_a_column_that_is_left_out_of_a_copy_stays_null(engine: DurableEngine, path: str) -> None:
    optional = "SELECT table_name::text, column_name::text FROM information_schema.columns WHERE is_nullable = 'YES' "
    assert rows(path, f"{optional} AND column_default IS NOT NULL AND table_schema = current_schema()") == []
    with closing(newest_schema()) as schema:
        for table in TABLES:
            with_default = (
                'SELECT name FROM pragma_table_info(?) WHERE NOT "notnull" AND dflt_value IS NOT NULL'
            )
            assert schema.execute(with_default, (table,)).fetchall() == []


def test_many_tasks_reach_a_file_within_sqlites_default_limit_of_variables(path, tmp_path, dura):
    with closing(DurableEngine(path)) as engine:
        engine.spawn_many({"name": "mail", "params": number} for number in range(1100))
    assert dura("copy", path, tmp_path / "new.db").code == 0
    assert rows(tmp_path / "new.db", "SELECT count(*) FROM tasks") == [(1100,)]
