"""Transactions that change the application's tables together with the store."""

import pickle
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context as Variables
from datetime import date, timedelta
from itertools import count
from typing import Any

import pytest

from app.stored import stored
from dura import AsyncContext, Context, Dura, Step, StoreError, TaskFailed, Transaction, TransactionError
from dura.app.definitions import store_override
from dura.app.task import Task
from dura.base.store_address import is_server
from dura.testing import Sandbox
from support.processes.interrupting import Interrupted
from support.runner.searching import SOAK
from support.stores.stores import driver_of

pytestmark = pytest.mark.server

AnyTask = Task[..., ..., Any]
MakeTask = Callable[..., AnyTask]


@pytest.fixture(autouse=True)
def ship(drops_orders: None, app: Dura) -> AnyTask:
    with app.transaction() as tx:
        tx.execute(
            "CREATE TABLE orders (id TEXT UNIQUE, after TEXT REFERENCES orders (id) DEFERRABLE INITIALLY DEFERRED)"
        )
    return app.task(name="ship")(lambda: "shipped")


def insert(tx: Transaction) -> date:
    tx.execute("INSERT INTO orders (id) VALUES (?)", ["o1"])
    return date(2026, 1, 2)


def orders(app: Dura) -> int:
    return len(stored(app, "SELECT id FROM orders"))


@pytest.mark.parametrize("commits", [True, False])
def test_rows_tasks_and_events_are_kept_together_or_not_at_all(
    app: Dura, ship: AnyTask, commits: bool
) -> None:
    with suppress(KeyError), app.transaction() as tx:
        insert(tx)
        tx.spawn(ship)
        ship.spawn()
        tx.emit("paid")
        assert tx.execute("SELECT id FROM orders") == [("o1",)]
        assert stored(app, "SELECT 1 FROM tasks") == []
        if not commits:
            raise KeyError
    found = [len(stored(app, f"SELECT 1 FROM {table}")) for table in ("orders", "tasks", "events")]
    assert found == ([1, 2, 1] if commits else [0, 0, 0])


def test_an_event_wakes_all_who_wait(app: Dura, sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.task
    def wait(ctx: Context) -> int:
        return ctx.wait_for_event("paid", int)

    monkeypatch.setattr("dura.store.waits.events._WAKE_BATCH", 2)
    handles = [wait.spawn() for _ in range(5)]
    sandbox.drain()
    with app.transaction() as tx:
        tx.emit("paid", 7)
    assert {each.status() for each in handles} == {"pending"}
    assert {each.result() for each in handles} == {7}


@pytest.mark.parametrize("rows", ["('a', 'missing')", "('a', NULL), ('a', NULL)"])
def test_a_broken_constraint_is_the_driver_s_error(app: Dura, rows: str) -> None:
    with pytest.raises(driver_of(app.engine.db_path).IntegrityError), app.transaction() as tx:
        tx.execute(f"INSERT INTO orders VALUES {rows}")
    assert orders(app) == 0


@pytest.mark.parametrize("sql", ["COMMIT", " /* now */ end", "-- no\nrollback;"])
def test_a_statement_cannot_end_the_transaction(app: Dura, sql: str) -> None:
    with app.transaction() as tx:
        tx.execute("SAVEPOINT mine")
        insert(tx)
        with pytest.raises(TransactionError, match="must not end this transaction"):
            tx.execute(sql)
        tx.execute("ROLLBACK TO mine")
    assert orders(app) == 0


def test_a_transaction_that_the_database_has_rolled_back_does_not_seem_to_commit(app: Dura) -> None:
    verb = "INSERT" if is_server(app.engine.db_path) else "INSERT OR ROLLBACK"
    with (
        pytest.raises(TransactionError, match="rolled back"),
        app.transaction() as tx,
        suppress(driver_of(app.engine.db_path).IntegrityError),
    ):
        tx.execute(f"{verb} INTO orders (id) VALUES ('a'), ('a')")


def test_a_transaction_belongs_to_its_block_and_its_thread(app: Dura, ship: AnyTask) -> None:
    with app.transaction() as tx, ThreadPoolExecutor() as other:
        assert isinstance(other.submit(insert, tx).exception(), TransactionError)
        with pytest.raises(TransactionError, match="already has an open transaction"), app.transaction():
            pass
        with pytest.raises(TransactionError, match="after the block"):
            tx.spawn(ship).result()
    with pytest.raises(TransactionError, match="has ended"):
        tx.spawn(ship)


@pytest.mark.parametrize(("commits", "expected"), [(True, 2), (False, 1)])
def test_a_plain_spawn_between_steps_joins_the_transaction_once(
    app: Dura, ship: AnyTask, sandbox: Sandbox, commits: bool, expected: int
) -> None:
    @app.task
    def order(ctx: Context) -> None:
        with suppress(KeyError), app.transaction():
            ship.spawn()
            if not commits:
                raise KeyError
        ship.spawn()
        ctx.sleep("one", 60)
        ctx.sleep("two", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.result()
    assert len(app.find(name="ship")) == expected


def test_a_spawn_in_a_transaction_keeps_the_child_of_an_earlier_execution(
    app: Dura, sandbox: Sandbox
) -> None:
    blocks = iter([nullcontext, app.transaction, app.transaction])

    @app.task
    def mail(text: str) -> None: ...

    @app.task
    def order(ctx: Context) -> None:
        with next(blocks)():
            mail.spawn("placed")
        ctx.sleep("one", 60)
        mail.spawn("shipped")
        ctx.sleep("two", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.result()
    assert sorted(each.params["text"] for each in app.find(name="mail")) == ["placed", "shipped"]


def test_a_spawn_in_a_transaction_is_one_child_by_position_in_spite_of_fresh_arguments(app, sandbox):
    tokens, seen = count(), set()

    @app.task
    def mail(token: int): ...

    @app.task
    def order(ctx: Context):
        with app.transaction():
            seen.add(mail.options(delay="1d", by_position=True).spawn(next(tokens)).task_id)
        ctx.sleep("one", 60)
        ctx.sleep("two", "1d")

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.cancel()
    sandbox.drain()
    [child] = app.find(name="mail")
    assert (seen, child.state) == ({child.task_id}, "cancelled")


@pytest.mark.parametrize("key", [None, "welcome"])
@pytest.mark.parametrize("uses_handle", [False, True])
@pytest.mark.parametrize(
    ("commits", "expected"),
    [([], ["later"]), ([0], ["block", "later"]), ([1, 2, 4], ["block", "later"])],
    ids=["never", "only in the first run", "after some tries"],
)
def test_a_rolled_back_spawn_neither_loses_nor_repeats_a_task(
    app, sandbox, commits, expected, uses_handle, key
):
    tries = count()

    @app.task
    def mail(text: str): ...

    @app.task
    def order(ctx: Context):
        for _ in range(2):
            with suppress(KeyError), app.transaction():
                child = mail.options(key=key).spawn("block")
                assert not uses_handle or child.task_id
                if next(tries) not in commits:
                    raise KeyError
                break
        ctx.sleep("one", 60)
        mail.spawn("later").result()

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.result()
    assert sorted(each.params["text"] for each in app.find(name="mail")) == expected


@pytest.mark.parametrize("failures", [1, 99], ids=["once", "in every run"])
@pytest.mark.parametrize("is_plain", [True, False], ids=["plain", "through tx"])
@pytest.mark.parametrize("savepoint", ['"try-1"', None])
def test_a_spawn_that_is_repeated_after_a_rollback_happens_once(
    app, ship, sandbox, savepoint, is_plain, failures
):
    runs = count()

    def spawn(tx):
        return ship.spawn() if is_plain else tx.spawn(ship)

    @app.task
    def order(ctx: Context):
        if next(runs) < failures:
            with suppress(KeyError), app.transaction() as tx:
                tx.execute('SAVEPOINT "try-1"')
                spawn(tx)
                tx.execute('SAVEPOINT "row-1"')
                if savepoint is None:
                    raise KeyError
                tx.execute(f"ROLLBACK TO {savepoint}")
        with app.transaction() as tx:
            spawn(tx)
        ctx.sleep("one", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.result()
    assert len(app.find(name="ship")) == 1


def test_a_message_of_a_block_that_is_retried_arrives_once(app, sandbox):
    runs = count()

    @app.task
    def account(ctx: Context):
        return [ctx.receive("first"), ctx.receive("second")]

    @app.task
    def deposit(ctx: Context):
        receiver = account.spawn()
        for has_conflict in [True, False] if next(runs) == 0 else [False]:
            with suppress(KeyError), app.transaction():
                receiver.send(100)
                if has_conflict:
                    raise KeyError
        ctx.sleep("replay", 60)
        receiver.send(0)
        return receiver.result()

    handle = deposit.spawn()
    sandbox.advance(hours=1)
    assert handle.result() == [100, 0]


def test_a_rollback_keeps_a_spawn_that_a_deploy_has_added_before_the_block(app, sandbox):
    runs = count()

    @app.task
    def mail(text: str): ...

    @app.task
    def order(ctx: Context):
        if next(runs):
            mail.spawn("added")
        with suppress(driver_of(app.engine.db_path).IntegrityError), app.transaction() as tx:
            mail.spawn("placed")
            insert(tx)
        ctx.sleep("one", 60)

    order.spawn()
    sandbox.advance(hours=1)
    assert sorted(each.params["text"] for each in app.find(name="mail")) == ["added", "placed"]


def test_a_cancellation_during_a_transaction_prevents_its_child(app, ship, sandbox):
    if not is_server(app.engine.db_path):
        pytest.skip("on a file, the cancellation waits for the commit")

    @app.task
    def order(ctx: Context):
        with app.transaction(), ThreadPoolExecutor() as operator:
            ship.spawn()
            operator.submit(Variables().run, app.engine.cancel_task, ctx.task_id).result()

    handle = order.spawn()
    sandbox.drain()
    assert (handle.status(), len(app.find(name="ship"))) == ("cancelled", 0)


def test_in_an_async_task_only_a_spawn_that_is_not_awaited_joins(app, ship):
    @app.task
    async def order(ctx: AsyncContext):
        with app.transaction():
            child = ship.spawn()
        await child.aresult()
        with app.transaction():
            await ship.aspawn()

    with pytest.raises(TaskFailed, match="inside a transaction"):
        order.spawn().result()
    assert len(app.find(name="ship")) == 1


def test_a_cancelled_task_spawns_nothing_in_a_transaction(app: Dura, ship: AnyTask, sandbox: Sandbox) -> None:
    undone = []

    @app.task
    def order(ctx: Context) -> None:
        with app.transaction():
            ship.spawn()
        ctx.on_failure("refund", undone.append, "refund")
        try:
            ctx.wait_for_event("paid")
        finally:
            with app.transaction():
                ship.spawn()

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), undone, len(app.find(name="ship"))) == ("cancelled", ["refund"], 1)


def test_a_block_in_a_transaction_step_is_a_savepoint(app: Dura, ship: AnyTask, sandbox: Sandbox) -> None:
    calls = count()

    def write(_: Transaction) -> None:
        with app.transaction() as tx:
            insert(tx)
        with suppress(driver_of(app.engine.db_path).IntegrityError), app.transaction() as tx:
            tx.spawn(ship)
            insert(tx)
        if not next(calls):
            raise ConnectionError

    @app.task
    def order(ctx: Context) -> None:
        ctx.transaction(Step("write", attempts=2), write)

    handle = order.spawn()
    sandbox.advance(hours=1)
    handle.result()
    assert (orders(app), len(app.find(name="ship"))) == (1, 0)


def test_a_task_cannot_sleep_in_a_transaction(app: Dura) -> None:
    @app.task
    def sleeper(ctx: Context) -> None:
        with app.transaction():
            ctx.sleep("nap", 1)

    with pytest.raises(TaskFailed, match="inside a transaction"):
        sleeper.spawn().result()


@pytest.fixture(params=["sync", "async"])
def task_with(app: Dura, request: pytest.FixtureRequest) -> MakeTask:
    """Makes a task that has a transaction as a step, and starts from the top once more."""

    def make(fn: Any, step: str | Step = "book", before: Callable[[str], object] = str) -> AnyTask:
        def book(ctx: Context) -> str:
            before(ctx.task_id)
            result = ctx.transaction(step, fn)
            ctx.sleep("nap", 1)
            return repr(result)

        async def abook(ctx: AsyncContext) -> str:
            before(ctx.task_id)
            result = await ctx.transaction(step, fn)
            await ctx.sleep("nap", 1)
            return repr(result)

        return app.task(book) if request.param == "sync" else app.task(abook)

    return make


def test_only_the_successful_attempt_of_a_step_leaves_rows_and_children(
    app: Dura, sandbox: Sandbox, task_with: MakeTask, ship: AnyTask, done: list[object]
) -> None:
    def flaky(tx: Transaction) -> date:
        day = insert(tx)
        done.append(tx.spawn(ship).task_id)
        if len(done) < 3:
            raise ValueError("not yet")
        return day

    handle = task_with(flaky).spawn()
    sandbox.advance(minutes=1)
    assert handle.result() == "datetime.date(2026, 1, 2)"
    assert (orders(app), len(done)) == (1, 3)
    assert stored(app, "SELECT task_id, parent_id FROM tasks WHERE task_name = 'ship'") == [
        (done[-1], handle.task_id)
    ]


def test_a_result_that_cannot_be_stored_rolls_the_step_back(app: Dura, task_with: MakeTask) -> None:
    with pytest.raises(TaskFailed, match="NotStorable"):
        task_with(lambda tx: [insert(tx), object()]).spawn().result()
    assert orders(app) == 0


@pytest.mark.parametrize("loss", ["reclaimed", "cancelled"])
def test_a_worker_that_has_lost_its_run_writes_nothing(
    app: Dura, sandbox: Sandbox, task_with: MakeTask, loss: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose(task_id: str) -> None:
        if loss == "cancelled":
            app.engine.cancel_task(task_id)
        else:
            sandbox.now += timedelta(hours=1)
            assert app.engine.claim_task(worker_id="other")

    # As if another process did it, so that only the check in the transaction notices.
    monkeypatch.setattr("dura.app.execution.store_access.StoreAccess.is_live", lambda *_: True)
    handle = task_with(insert, Step("book", attempts=1), before=lose).spawn()
    sandbox.drain()
    assert handle.status() == ("cancelled" if loss == "cancelled" else "running")
    assert (orders(app), stored(app, "SELECT 1 FROM checkpoints")) == (0, [])


@pytest.mark.sqlite
@pytest.mark.parametrize("call", ["spawn", "emit", "set_state"])
def test_a_call_in_a_transaction_reports_a_full_disk_as_it_does_elsewhere(app, call):
    large, note = "x" * 100_000, app.task(name="note")(lambda text: None)
    calls = {
        "spawn": lambda tx: tx.spawn(note, large),
        "emit": lambda tx: tx.emit("go", large),
        "set_state": lambda _: app.engine.set_state(namespace="n", key="k", value=large),
    }

    def place() -> None:
        with app.transaction() as tx:
            insert(tx)
            tx.execute("PRAGMA max_page_count = 1")
            calls[call](tx)

    with pytest.raises(StoreError, match=r"the disk that holds .* is full") as raised:
        place()
    assert orders(app) == 0
    sent = pickle.loads(pickle.dumps(raised.value))
    assert (type(sent), str(sent), sent.path) == (StoreError, str(raised.value), raised.value.path)


@pytest.mark.sqlite
def test_a_disk_that_is_too_full_for_a_result_costs_a_transaction_no_attempt(app, sandbox, task_with, caplog):
    pages = [1, 1_000_000]

    def book(tx: Transaction) -> str:
        insert(tx)
        tx.execute(f"PRAGMA max_page_count = {pages.pop(0)}")
        return "x" * 100_000

    handle = task_with(book, Step("book", attempts=1)).spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), orders(app), pages) == ("completed", 1, [])
    assert "waits for the store" not in caplog.text, "the write would queue behind its own block"


def test_a_step_in_a_transaction_has_no_timeout(task_with: MakeTask) -> None:
    with pytest.raises(TaskFailed, match="holds the write lock"):
        task_with(insert, Step("book", timeout=1)).spawn().result()


def test_ctrl_c_anywhere_leaves_neither_half_a_transaction_nor_the_lock(app: Dura, ship: AnyTask) -> None:
    def place() -> None:
        with app.transaction() as tx:
            tx.execute("INSERT INTO orders DEFAULT VALUES")
            tx.spawn(ship)

    place()
    for point in count(1, 11 if is_server(app.engine.db_path) and not SOAK else 1):
        call = Interrupted(place, point)
        if call.points_left:
            break
        assert isinstance(call.error, KeyboardInterrupt), call.where
        assert not store_override._is_postponed.get(), call.where
        call.error = None  # Its traceback keeps a block open that was just being entered or left.
        with app.transaction() as tx:
            assert tx.execute("SELECT count(*) FROM orders") == [(app.engine.ready_run_count(),)], call.where
