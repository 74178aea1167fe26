"""What only the upgrade of a file can meet: open connections, a small disk, and a stop during its backup."""

import os
import signal
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from cli.program.shop import run_command
from dura import DamagedValue, DurableEngine, Monitor, StoreBusy, StoreError, StoreNeedsUpgrade
from dura.db.sqlite.schema import upgrade_file
from dura.db.tables import upgrade_rules
from support.processes import forked
from support.processes.waiting import wait_until, with_own_disks
from support.stores.next_release import ADD_COLOUR, NextRelease, watching_stages
from support.stores.stores import dump, files_beside, plain, rows

pytestmark = pytest.mark.slow

ENDLESS = """
PRAGMA cache_size=1;
UPDATE tasks SET params = '"changed"';
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n;
"""
"""A migration that has changed the file itself, and never ends."""

KEEP_OPEN = "import sys, dura; e = dura.DurableEngine(sys.argv[1]); e.task_counts_by_state(); print(flush=True); input()"


@pytest.fixture
def older(path):
    with closing(DurableEngine(path)) as engine:
        engine.spawn_many([{"name": "job", "params": "x" * 10_000}] * 100)
    return path


@pytest.fixture
def newer(path, tmp_path_factory):
    return NextRelease(path, tmp_path_factory.mktemp("release"))


def test_a_program_without_workers_keeps_the_file_from_being_upgraded(older, newer):
    before = dump(older)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with forked.Popen([sys.executable, "-c", KEEP_OPEN, older], **pipes) as web_server, newer():
        web_server.stdout.readline()
        with pytest.raises(StoreNeedsUpgrade, match=r"in use by.*add `--backup FILE`") as refused:
            DurableEngine(older, busy_timeout_ms=200)
        assert dump(older) == before
        web_server.communicate(b"\n", timeout=60)
        assert DurableEngine(older).upgrade_report
    if Path("/proc/locks").exists():
        assert f"process {web_server.pid}." in str(refused.value)
    assert (files_beside(older), rows(older, "PRAGMA journal_mode")) == ([], [("wal",)])


def test_a_monitor_gives_way_to_an_upgrade_and_names_it(older, newer, monkeypatch):
    monkeypatch.setattr(upgrade_file, "_MAX_WAIT_FOR_USERS_SECONDS", 60)
    is_committing, may_commit = threading.Event(), threading.Event()

    def hold(stage):
        if stage == "committing":
            is_committing.set()
            assert may_commit.wait(60)

    with newer(), Monitor(older) as monitor, watching_stages(hold), ThreadPoolExecutor(1) as thread:
        with plain(older) as worker:
            worker.execute("UPDATE tasks SET meta = NULL")
            monitor.snapshot()  # It has joined the worker's log, and keeps the file open from now on.
        upgraded = thread.submit(DurableEngine, older)
        try:
            wait_until(lambda: (monitor.changed() and is_committing.is_set()) or upgraded.done())
            with pytest.raises(StoreBusy, match="another program is upgrading"):
                monitor.snapshot()
        finally:
            may_commit.set()
        assert upgraded.result().upgrade_report
        assert monitor.snapshot().totals()["pending"] == 100


def test_the_tables_of_the_application_do_not_count_towards_the_size(older, newer, monkeypatch):
    if not rows(older, "SELECT 1 FROM pragma_module_list WHERE name = 'dbstat'"):
        pytest.skip("this SQLite cannot tell the size of a table")
    monkeypatch.setattr(upgrade_rules, "MAX_BYTES_AT_OPENING", 1_000_000)
    rows(older, "CREATE TABLE photos AS SELECT zeroblob(3000000)")
    with newer():
        with pytest.raises(StoreNeedsUpgrade, match=r"It has 1\.\d MB"):
            DurableEngine(older)
        monkeypatch.setattr(upgrade_rules, "MAX_BYTES_AT_OPENING", 2_000_000)
        assert DurableEngine(older).upgrade_report


@pytest.mark.posix(reason="Windows has no signals that a program can catch")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP", "SIGKILL"])
def test_a_stop_in_a_long_statement_leaves_the_older_store(older, tmp_path_factory, name):
    release, before = (
        NextRelease(older, tmp_path_factory.mktemp("release"), ADD_COLOUR + ENDLESS),
        dump(older),
    )
    journal = Path(f"{older}-journal")
    # A test run may have inherited ignored signals.
    restored = "import os, signal, sys\nfor each in 1, 2, 15: signal.signal(each, signal.SIG_DFL)\n"
    restored += "os.execv(sys.argv[1], sys.argv[1:])"
    with subprocess.Popen([sys.executable, "-c", restored, *release.command("upgrade", older)]) as command:
        try:
            wait_until(lambda: journal.exists() and journal.stat().st_size > 100_000)
            command.send_signal(getattr(signal, name))
            code = command.wait(60)
        finally:
            command.kill()
    if name == "SIGKILL":
        with Monitor(older) as monitor, pytest.raises(StoreError, match="a program was killed"):
            monitor.snapshot()
    else:
        assert (code, files_beside(older)) == (130, [])
    DurableEngine(older, upgrade=False).close()
    assert (dump(older), files_beside(older), rows(older, "PRAGMA journal_mode")) == (before, [], [("wal",)])


@pytest.mark.parametrize("is_older", [True, False])
def test_an_interrupted_backup_leaves_no_file(older, newer, is_older, capsys):
    def interrupt(stage):
        if "backup" in stage:
            raise KeyboardInterrupt

    before, line = dump(older), ("upgrade", older, "--backup", f"{older}.before")
    with newer():
        if not is_older:
            DurableEngine(older).close()
            before = dump(older)
        with watching_stages(interrupt):
            assert run_command(capsys, *line).code == 130
        assert (files_beside(older), dump(older)) == ([], before)
        assert run_command(capsys, *line).code == 0
    assert dump(Path(f"{older}.before")) == before


def test_the_next_backup_removes_what_a_killed_one_has_left(older, newer):
    line = ("upgrade", older, "--backup", f"{older}.before")
    forked.run(newer.command(*line, killed_at="100% of the backup"), timeout=60)
    assert not Path(f"{older}.before").exists()
    assert any(name.endswith("-part") for name in os.listdir(older.parent))
    forked.run(newer.command(*line), check=True, timeout=60)
    assert sorted(os.listdir(older.parent)) == [older.name, f"{older.name}.before"]


def test_a_damaged_value_is_left_to_the_check_of_the_older_release(older, tmp_path_factory, capsys):
    script = "UPDATE tasks SET params = json_array(json(params));\n"
    newer = NextRelease(older, tmp_path_factory.mktemp("release"), script)
    rows(older, "UPDATE tasks SET params = '{' WHERE rowid = 7")
    with newer(), pytest.raises(DamagedValue, match="`dura check` of the older release"):
        DurableEngine(older)
    assert "params" in run_command(capsys, "check", older).out
    rows(older, "UPDATE tasks SET params = '{}' WHERE rowid = 7")
    with newer():
        assert DurableEngine(older).upgrade_report


def test_a_refused_upgrade_makes_no_backup(older, newer, capsys):
    with closing(sqlite3.connect(older)) as other, newer():
        other.execute("SELECT count(*) FROM tasks")
        done = run_command(capsys, "upgrade", older, "--backup", f"{older}.before", "--lock-timeout", "0.1s")
    assert (done.code, files_beside(older)) == (3, [])


@pytest.mark.posix(reason="it needs a mount namespace")
def test_an_upgrade_on_a_small_disk_leaves_a_store_that_can_be_written(tmp_path):
    with_own_disks(Path(__file__).with_name("upgrade_on_a_small_disk.py"), tmp_path, within=600)
