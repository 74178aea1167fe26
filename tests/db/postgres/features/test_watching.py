"""The monitor and the commands on a server: time limits, roles, passwords, restarts and replicas."""

import signal
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime, timedelta

import pytest

from cli.program.shop import run_command, stock
from dura import DurableEngine
from dura.actions.event_actions import Emit
from dura.base.clock import system_clock
from dura.db.read_transaction import ReadTransaction
from dura.errors import StoreBusy, StoreNotFound, StoreTooNew
from dura.filters import parse
from dura.monitor import Monitor
from dura.records import StoreServer, Want
from dura_tui import cli
from dura_tui.actions.selection import Target
from dura_tui.app import DuraApp
from dura_tui.first_read import OVERVIEW
from support.postgres.server import LocalServer, Standby
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import dump, plain, rows
from tui.support import harness
from tui.support.harness import fill, go_to, running, says, text, until

pytestmark = pytest.mark.server

SECRET = "hunter2-qX7"

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def monitor(path: str, engine: DurableEngine, clock: ManualClock) -> Iterator[Monitor]:
    with Monitor(path, clock=clock) as monitor:
        yield monitor


def test_a_query_that_runs_out_of_time_keeps_its_rows_and_the_transaction(monitor: Monitor) -> None:
    def query(tx: ReadTransaction) -> None:
        before = tx.stream("SELECT generate_series(1, 1000)")
        assert next(before)[0] == 1
        tx._part_seconds = 2.0
        with tx.part("slow"):
            found = tx.rows(
                "SELECT n, pg_sleep(CASE n WHEN 4 THEN 600 ELSE 0 END) FROM generate_series(1, 9) n"
            )
        tx._part_seconds = 60.0
        with tx.part("next"):
            assert [row[0] for row in before] == list(range(2, 1001))
        assert ([row["n"] for row in found], tx.truncated_parts) == ([1, 2, 3], ["slow"])

    monitor._read(query)


def test_a_scan_reads_only_as_far_as_it_is_used(monitor: Monitor) -> None:
    assert monitor._read(lambda tx: tx.count("SELECT 1000 / (1000 - n) FROM generate_series(1, 1000) n")) == 1


def test_only_a_star_is_special_in_a_pattern(engine: DurableEngine, monitor: Monitor) -> None:
    names = ["a_1", "a%1", "a?1", "a[1]", "ab1", "aB1"]
    engine.spawn_many([{"name": name, "params": None} for name in names])
    for name in names:
        assert monitor.snapshot(Want(matching=parse(f"name:{name[:2]}*"))).matching == 1, name


def test_a_missing_store_is_not_made_and_an_upgrade_under_the_monitor_is_noticed(path: str) -> None:
    with Monitor(path) as monitor:
        for _ in range(2):
            with pytest.raises(StoreNotFound, match="has no store"):
                monitor.snapshot()
        DurableEngine(path).close()
        monitor.snapshot()
        rows(path, "UPDATE state SET value = '99'")
        with pytest.raises(StoreTooNew):
            monitor.snapshot()


def test_a_monitor_holds_no_lock_and_does_not_wait_long_for_one(path: str, monitor: Monitor) -> None:
    monitor.snapshot(OVERVIEW)
    with plain(path) as other:
        other.execute("BEGIN")
        other.execute("LOCK runs NOWAIT")
        with pytest.raises(StoreBusy, match="is locked"):
            monitor.snapshot()
        other.execute("ROLLBACK")
    assert monitor.snapshot().counts == ()


async def test_the_screen_goes_by_the_clock_of_the_server(
    path: str, engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    began = system_clock()

    def ahead() -> datetime:
        return system_clock() + timedelta(days=1)

    for module in ("dura.base.argument_checks", "dura.db.postgres.monitor_reader", "dura_tui.app"):
        monkeypatch.setattr(f"{module}.system_clock", ahead)
    app = DuraApp(path)
    async with app.run_test() as pilot:
        await says(pilot, "● live")
        assert abs(app.now() - began) < timedelta(hours=1)


async def test_a_role_that_may_only_select_sees_everything_and_cannot_act(path: str, capsys: Capture) -> None:
    shop, schema = stock(path), path.rpartition("=")[2]
    rows(path, "CREATE ROLE viewer LOGIN")
    rows(path, f"GRANT USAGE ON SCHEMA {schema} TO viewer")
    rows(path, f"GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO viewer")
    address = path.replace("dura@", "viewer@")
    for command, *more in (["status"], ["task", shop.running], ["check"]):
        assert run_command(capsys, command, address, *more).code == 0
    refused = run_command(capsys, "cancel", address, shop.pending)
    assert refused.code == 3
    assert "permission denied" in refused.err
    async with DuraApp(address).run_test() as pilot:
        await says(pilot, "READ-ONLY")


# --- a server with passwords and a replica ----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def primary() -> Iterator[LocalServer]:
    """Its user `ann` needs a password."""
    with LocalServer(fsync="off") as server:
        rows(server.url, f"CREATE ROLE ann SUPERUSER LOGIN PASSWORD '{SECRET}'")
        rules = server.folder / "data" / "pg_hba.conf"
        rules.write_text(f"local all ann password\n{rules.read_text()}")
        server.stop(signal.SIGINT)
        server.start()
        yield server


@pytest.fixture
def replica(primary: LocalServer) -> Iterator[LocalServer]:
    replica = Standby(primary)
    replica.settings["wal_receiver_status_interval"] = 1
    with replica:
        yield replica


def as_ann(address: str, password: str = SECRET) -> str:
    return address.replace("dura@", f"ann:{password}@")


def test_commands_use_the_password_and_never_show_it(primary: LocalServer, capsys: Capture) -> None:
    address = primary.new_address()
    shop = stock(address)
    commands = {"status": 0, "status --json": 0, "tasks --name none": 1, "task none": 1, "questions": 0, "state a b": 1, "check": 0,
                "upgrade --compact --json": 0, "cleanup --dry-run --older-than 0": 0, f"cancel {shop.pending}": 0, "audit": 0}  # fmt: skip
    for line, code in commands.items():
        command, *more = line.split()
        done = run_command(capsys, command, as_ann(address), *more)
        assert (done.code, SECRET in done.out + done.err) == (code, False), done
    assert cli.main([as_ann(address), "--once"]) == 0
    assert SECRET not in str(capsys.readouterr()) + str(dump(address))


@pytest.mark.parametrize("between", ["", "@", "/", "?", "%", "#", " ", "@/", "?schema=", "@[", ":"])
def test_a_wrong_password_is_not_shown(primary: LocalServer, capsys: Capture, between: str) -> None:
    password = f"{SECRET}{between}{SECRET}"
    for address in (as_ann(primary.url, password), f"{primary.url}&user=ann&password={password}"):
        for command in (["status", address], ["emit", address, "go", "--lock-timeout", "0"]):
            done = run_command(capsys, *command)
            assert (done.code, SECRET in done.err) == (3, False), done


async def test_the_screen_outlives_a_restart_and_never_shows_the_password(
    primary: LocalServer, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = primary.new_address()
    with closing(DurableEngine(address, clock=clock)) as engine:
        shop = fill(engine)
    async with running(as_ann(address), clock, size=(200, 50)) as pilot:
        await pilot.press("3")
        await says(pilot, f" on {primary.folder}:5432", "resize_image")
        shown = text(pilot)
        await pilot.press("1")
        primary.stop()
        await says(pilot, "Trying again", "resize_image")
        shown += text(pilot)
        primary.start()
        await says(pilot, "● live")
        await go_to(pilot, "5", shop.pending)
        await pilot.press("c")
        await says(pilot, "Cancel send_receipt ann?")
        shown += text(pilot)
        await pilot.press("y")
        await says(pilot, "✓")
        app = harness.monitor(pilot)
        copied = app.operator.command([Emit(target=Target(event_name="go"))])
    assert "ann@" in str(copied)
    assert SECRET not in f"{shown} {copied} {app.store.path} {app.snapshot} {dump(address)}"


def server_of(address: str) -> StoreServer:
    with Monitor(address) as monitor:
        server = monitor.snapshot().file.server
    assert server is not None
    return server


async def test_a_replica_is_read_on_request_and_actions_go_to_the_primary(
    primary: LocalServer, replica: LocalServer, clock: ManualClock, capsys: Capture
) -> None:
    both = primary.new_address().replace("host=", f"host={replica.folder},")
    reading = f"{both}&target_session_attrs=prefer-standby"
    with closing(DurableEngine(both, clock=clock)) as engine:
        shop = fill(engine)
        wait_until(lambda: server_of(both).lag_seconds == 0)
        assert (server_of(both).host, server_of(reading).host) == (str(primary.folder), str(replica.folder))
        assert "1 replica, lag " in run_command(capsys, "status", both).out
        async with running(reading, clock) as pilot:
            await says(pilot, "on a replica, lag ")
            rows(replica.url, "SELECT pg_wal_replay_pause()")
            wait_until(lambda: rows(replica.url, "SELECT pg_get_wal_replay_pause_state()") == [("paused",)])
            await go_to(pilot, "5", shop.pending)
            await pilot.press("c", "y")
            await until(pilot, lambda: engine.get_task(shop.pending).state == "cancelled")
            wait_until(lambda: min(server_of(each).lag_seconds or 0 for each in (both, reading)) > 0.5)
            assert "ready" in text(pilot)
            rows(replica.url, "SELECT pg_wal_replay_resume()")
            await harness.gone(pilot, "pending")
    assert run_command(capsys, "wake", reading, shop.delayed).code == 0
