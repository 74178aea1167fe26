"""`dura cleanup --filter` removes chosen tasks with their families, and the copies of their values."""

import logging
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from cli.program.shop import Command, Shop
from dura import Context, Debounce, Dura, DurableEngine, GiveUp, Notice, process_task
from dura.base.clock import system_clock
from dura.cli import cleanup_by_filter, run_action
from dura.store.claims.pool_registry import StaleThread, report_stale
from dura.testing import Sandbox
from support.postgres.server import LocalServer
from support.processes import forked
from support.processes.sandboxes import sandbox_on
from support.stores.clocks import ManualClock
from support.stores.stores import Address, dump, rows

pytestmark = pytest.mark.server

SECRET = "marker-of-user-seven"


class Orders:
    """An application whose tasks put their argument wherever a store can hold a value."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.app = app = Dura("orders.db")
        self.sandbox = sandbox

        def refuse(text: str) -> None:
            raise ValueError(text)

        @app.task
        def part(text: str) -> str:
            return text

        @app.task(retention="10y")
        def order(ctx: Context, text: str) -> None:
            logging.getLogger("shop").warning("for %s", text)
            ctx.step("reserve", str, text)
            ctx.publish(text)
            ctx.map("parts", part, [text] * 3)
            ctx.receive("address")
            ctx.ask("approval", f"ship {text}?", details={"text": text})
            ctx.step("charge", refuse, text)

        @app.on_failure
        @app.task
        def alert(notice: Notice) -> str:
            return str(notice)

        @app.task
        def batch(ctx: Context, wait: bool) -> None:
            part.options(meta={"user": "7"}, delay=None if wait else "1d").spawn("x")
            if wait:
                ctx.sleep("long", "1d")

        self.order, self.batch = order, batch
        self.path: Address = app.engine.db_path

    def fail(self, dura: Command, user: str, text: str) -> str:
        handle = self.order.options(meta={"user": user}, key=text).spawn(text)
        handle.send(text)
        self.sandbox.drain()
        assert dura("answer", self.path, handle.task_id, "yes").code == 0
        self.sandbox.advance(hours=1)
        assert handle.status() == "failed"
        return handle.task_id

    def names(self) -> list[str]:
        return [name for (name,) in rows(self.path, "SELECT task_name FROM tasks ORDER BY 1")]


@pytest.fixture
def orders(server: LocalServer | None) -> Iterator[Orders]:
    with sandbox_on(server, system_clock()) as sandbox:
        yield Orders(sandbox)


def confirm(monkeypatch: pytest.MonkeyPatch, answer: str, meanwhile: Callable[[], object] = bool) -> None:
    def ask(_: str) -> str:
        meanwhile()
        return answer

    monkeypatch.setattr(cleanup_by_filter, "is_terminal", lambda stream: stream is sys.stdin)
    monkeypatch.setattr(run_action, "ask", ask)


@pytest.mark.parametrize("line", [f"meta:user={SECRET}", f"key:{SECRET}"])
def test_no_row_and_after_compaction_no_byte_holds_a_value_of_a_removed_task(
    dura: Command, orders: Orders, line: str
) -> None:
    stale = StaleThread(task_id=orders.fail(dura, SECRET, SECRET), step_name=f"mail {SECRET}")
    orders.app.engine.database.write(lambda tx: report_stale(tx, {"killed": stale}))
    orders.fail(dura, "8", "another")
    assert dura("acknowledge", orders.path, "--filter", "name:order", "--json").code == 0
    assert dura("requeue", orders.path, "--filter", line).code == 0
    orders.sandbox.advance(hours=1)
    holding = {table for table, found in dump(orders.path).items() if SECRET in str(found)}
    assert holding >= {"tasks", "runs", "checkpoints", "events", "dura_audit", "dura_messages", "dura_items"}

    done = dura("cleanup", orders.path, "--filter", line)
    assert (done.code, done.out) == (0, "removed 6 tasks\n")
    assert "1 task named order whose retention period is not over" in done.err
    assert orders.names() == ["alert", "order", "part", "part", "part"]
    assert SECRET not in str(dump(orders.path))
    assert len(rows(orders.path, "SELECT 1 FROM events")) == 1
    assert "tasks chosen by a filter on" in dura("audit", orders.path, "--json").out
    assert orders.app.engine.check() == ()
    if (file := Path(orders.path)).exists():
        orders.app.engine.close()
        assert dura("upgrade", file, "--compact").code == 0
        stored = b"".join(each.read_bytes() for each in file.parent.glob(f"{file.name}*"))
        assert (SECRET.encode() in stored, b"another" in stored) == (False, True)


@pytest.mark.parametrize("notice_is_last", [True, False])
def test_a_debounced_task_belongs_to_a_notice_while_it_has_that_notices_arguments(
    dura: Command, orders: Orders, notice_is_last: bool
) -> None:
    app = Dura("digests.db")

    @app.task(debounce=Debounce("digest", "1d"))
    def digest(text: str) -> None:
        pass

    @app.on_failure
    @app.task
    def relay(notice: Notice) -> None:
        digest.spawn(str(notice))

    @app.task
    def broken(text: str) -> None:
        raise GiveUp(text)

    if notice_is_last:
        digest.spawn("another")
    broken.spawn(SECRET)
    orders.sandbox.drain()
    if not notice_is_last:
        digest.spawn("another")
    orders.sandbox.advance(days=2)
    path = app.engine.db_path
    [(params,)] = rows(path, "SELECT params FROM tasks WHERE task_name = 'digest'")
    assert (SECRET in params) is notice_is_last

    assert dura("cleanup", path, "--filter", "name:broken").code == 0
    assert rows(path, "SELECT task_name FROM tasks") == ([] if notice_is_last else [("digest",)])
    assert SECRET not in str(dump(path))


def test_live_tasks_their_families_and_what_they_need_stay_and_are_named(
    dura: Command, orders: Orders
) -> None:
    waiting = orders.batch.spawn(wait=True)
    ended = orders.batch.options(meta={"user": "7"}).spawn(wait=False)
    orders.sandbox.drain()
    done = dura("cleanup", orders.path, "--filter", "meta:user=7", "--json")
    assert (done.code, done.json["removed"]) == (1, 0)
    live, *others = done.json["kept"]
    assert (live["state"], live["why"]) == ("sleeping", "it has not ended")
    assert {each["why"] for each in others} == {
        f"the related task {live['task_id']} is kept",
        f"task {waiting.task_id} may still need it",
    }
    assert ended.task_id in dura("cleanup", orders.path, "--filter", "meta:user=7").err
    orders.sandbox.advance(days=2)
    assert dura("cleanup", orders.path, "--filter", "meta:user=7").code == 0
    assert (orders.names(), waiting.status()) == (["batch"], "completed")


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["--filter", ""], 2),
        (["--filter", "meat:user=7"], 2),
        (["--filter", "a"], 2),
        (["--filter=-meta:usr=7"], 2),
        (["--filter", "name:"], 2),
        (["--filter", "meta:user="], 1),
        (["--filter", "name:*", "--older-than", "100y"], 1),
        (["--filter", "name:*", "--before", "2001-01-01"], 1),
        (["--filter", "name:*", "--dry-run"], 0),
    ],
)
def test_a_wrong_filter_and_a_dry_run_remove_nothing(
    dura: Command, shop: Shop, words: list[str], code: int
) -> None:
    before = dump(shop.path)
    assert dura("cleanup", shop.path, *words).code == code
    assert dump(shop.path) | {"state": before["state"]} == before


def test_it_asks_on_a_terminal_and_leaves_a_task_that_was_requeued_meanwhile(
    dura: Command, orders: Orders, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id = orders.fail(dura, "7", "x")
    words = "cleanup", orders.path, "--filter", "name:order"
    confirm(monkeypatch, "n")
    done = dura(*words)
    assert (done.code, "not confirmed" in done.err) == (1, True)
    assert (done.err.count("  part"), len(orders.names())) == (3, 5)
    confirm(monkeypatch, "y", lambda: orders.app.engine.requeue_task(task_id))
    assert (dura(*words).code, orders.names()) == (1, ["order", "part", "part", "part"])
    orders.sandbox.advance(hours=1)
    confirm(monkeypatch, "n")
    assert (dura(*words, "--yes").code, orders.names()) == (0, [])


@pytest.fixture
def polls(engine: DurableEngine, clock: ManualClock) -> Dura:
    """A poll and its children, which ended years ago, and one more child that has ended just now."""
    app = Dura(engine.db_path)
    app.use(engine)

    @app.task
    def part() -> None: ...

    @app.task
    def late() -> None: ...

    @app.task(retention="500y")
    def order(fails: bool) -> None:
        if fails:
            part.spawn()
            raise GiveUp("out of stock")

    @app.task
    def poll() -> None:
        order.spawn(fails=False)
        order.spawn(fails=True)
        part.spawn()
        late.options(delay="1d").spawn()

    app.register_rules()
    now = system_clock()
    clock.advance((now - timedelta(days=1_000) - clock()).total_seconds())
    poll.spawn()
    for _ in range(2):
        while task := engine.claim_task(worker_id="w"):
            process_task(engine, handlers=app.handlers(), task=task, worker_id="w")
        clock.advance((now - clock()).total_seconds())
    return app


@pytest.mark.parametrize("option", ["--older-than", "--before"])
def test_a_filter_with_an_age_removes_nothing_that_the_age_alone_would_keep(
    dura: Command, polls: Dura, path: Address, option: str
) -> None:
    def names() -> list[str]:
        return [name for (name,) in rows(path, "SELECT task_name FROM tasks ORDER BY 1")]

    age = option, "30d" if option == "--older-than" else (system_clock() - timedelta(days=30)).isoformat()
    planned = dura("cleanup", path, *age, "--filter", "name:poll", "--dry-run", "--json").json
    (failed,) = (each["task_id"] for each in planned["kept"] if each["state"] == "failed")
    assert sorted((each["name"], each["why"]) for each in planned["kept"]) == [
        ("late", "it is not old enough"),
        ("order", "its retention period has not expired"),
        ("order", "its retention period has not expired"),
        ("part", f"task {failed} may still need it"),
    ]
    done = dura("cleanup", path, *age, "--filter", "name:poll")
    assert (done.code, done.out) == (0, "removed 2 tasks\n")
    assert all(each["task_id"] in done.err for each in planned["kept"])
    assert dura("cleanup", path, *age, "--json").json["removed"] == 0
    assert dura("cleanup", path, *age, "--filter", "name:order").code == 1
    assert (names(), polls.engine.check()) == (["late", "order", "order", "part"], ())
    assert (dura("cleanup", path, "--filter", "name:order").code, names()) == (0, ["late"])


KILLED = """
import os, sys
from dura.cli import main
from dura.store.maintenance import delete_in_batches as removal

removal.BATCH, pauses = 1, iter(range(int(sys.argv[2]), -1, -1))
removal.sleep = lambda _: next(pauses) or os._exit(9)
main(["cleanup", sys.argv[1], "--filter", "name:order"])
"""


@pytest.mark.parametrize("transactions", [1, 2])
def test_a_killed_cleanup_is_finished_by_the_next_one(
    dura: Command, orders: Orders, transactions: int
) -> None:
    orders.fail(dura, "7", SECRET)
    command = [sys.executable, "-c", KILLED, str(orders.path), str(transactions)]
    assert forked.run(command, stdin=subprocess.DEVNULL, timeout=120, check=False).returncode == 9
    assert (len(orders.names()), orders.app.engine.check()) == (4 - transactions, ())
    dura("cleanup", orders.path, "--filter", "name:order")
    assert orders.names() == []
    assert SECRET not in str(dump(orders.path))
    assert not rows(orders.path, "SELECT 1 FROM dura_chores")
