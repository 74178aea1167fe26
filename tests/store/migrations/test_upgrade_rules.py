"""A store is upgraded only while nobody works on it, whole or not at all, and programs that start meanwhile wait."""

import shlex
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from cli.program.shop import run_command
from dura import DurableEngine, Monitor, StoreNeedsUpgrade, StoreTooNew
from dura.db.sqlite.schema import upgrade_file
from dura.db.tables import upgrade_rules
from support.processes import forked
from support.processes.waiting import ask_to_stop, wait_until
from support.stores.next_release import ADD_COLOUR, NEXT, NextRelease, watching_stages
from support.stores.stores import dump, files_beside, rows

pytestmark = [pytest.mark.server, pytest.mark.slow]

SHOP = """
import pathlib, time
from dura import Context, Dura
app = Dura({path!r})
def charge() -> None:
    with open("ledger", "a") as ledger:
        ledger.write("charged\\n")
    while not pathlib.Path("bank-answers").exists():
        time.sleep(0.01)
@app.task
def pay(ctx: Context) -> None:
    ctx.step("charge", charge)
"""

REWRITE = """
CREATE TABLE dura_rebuilt AS SELECT * FROM tasks;
UPDATE tasks SET task_name = 'renamed';
DROP TABLE dura_rebuilt;
"""


@pytest.fixture
def older(path):
    """A closed store of today's format, with a task."""
    with closing(DurableEngine(path)) as engine:
        engine.spawn_task(name="pay", params={})
    return path


@pytest.fixture
def newer(path, tmp_path_factory):
    return NextRelease(path, tmp_path_factory.mktemp("release"))


def version_of(path):
    return int(
        rows(path, "SELECT value FROM state WHERE namespace = 'dura.schema' AND key = 'version'")[0][0]
    )


def advice_of(error):
    [_dura, *words] = shlex.split(str(error).split("`")[1], posix=sys.platform != "win32")
    return [word.strip("'\"") for word in words]


def open_and_close(path, **options):
    with closing(DurableEngine(path, **options)) as engine:
        assert engine.task_counts_by_state() == {"pending": 1}
        return engine.upgrade_report


@pytest.mark.session
def test_a_running_step_is_never_shut_out(older, newer, tmp_path, capsys):
    (tmp_path / "shop.py").write_text(SHOP.format(path=str(older)))
    command = [sys.executable, "-m", "dura", "worker", "shop:app", "--grace=1h"]
    with forked.Popen(command, cwd=tmp_path) as living:
        try:
            wait_until((tmp_path / "ledger").exists)
            with forked.Popen(command, cwd=tmp_path) as killed:
                try:
                    wait_until(lambda: len(rows(older, "SELECT pid FROM dura_pools")) == 2)
                finally:
                    killed.kill()
            with newer():
                with pytest.raises(StoreNeedsUpgrade) as refused:
                    DurableEngine(older)
                done = run_command(capsys, *advice_of(refused.value))
            assert (done.code, version_of(older)) == (3, NEXT - 1)
            for text in (str(refused.value), done.err):
                assert f"process {living.pid} on {socket.gethostname()}" in text
                assert f"process {killed.pid} " not in text
            (tmp_path / "bank-answers").touch()
            wait_until(lambda: rows(older, "SELECT state FROM tasks") == [("completed",)])
            ask_to_stop(living.pid)
            assert living.wait(60) == 0
        finally:
            living.kill()
    with newer():
        assert run_command(capsys, *advice_of(refused.value)).code == 0
    assert (version_of(older), (tmp_path / "ledger").read_text()) == (NEXT, "charged\n")


def test_a_lease_keeps_a_store_from_being_upgraded_until_its_run_ends(older, newer):
    old = DurableEngine(older)
    task = old.claim_task(worker_id="plain-loop", timeout_secs=3600)
    old.close()  # A fork in the handler closes the file too.
    with newer(), pytest.raises(StoreNeedsUpgrade, match="the worker plain-loop, whose lease ends at"):
        DurableEngine(older)
    old.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    old.close()
    with newer(), closing(DurableEngine(older)) as new:
        assert new.upgrade_report


def test_programs_that_start_together_all_open_the_store(older, newer, monkeypatch):
    monkeypatch.setattr(upgrade_file, "_MAX_WAIT_FOR_USERS_SECONDS", 60)
    together = threading.Barrier(6)

    def start(_):
        together.wait(60)
        return open_and_close(older)

    with newer(), ThreadPoolExecutor(6) as threads:
        reports = list(threads.map(start, range(6)))
    assert sorted(map(len, reports)) == [0, 0, 0, 0, 0, 1]
    assert files_beside(older) == []


@pytest.mark.parametrize("may_upgrade", [True, False])
def test_a_program_that_starts_during_an_upgrade_waits_beyond_its_busy_timeout(
    older, newer, may_upgrade, caplog
):
    is_committing, may_commit = threading.Event(), threading.Event()

    def hold(stage):
        if stage == "committing" and not is_committing.is_set():
            is_committing.set()
            assert may_commit.wait(60)

    with newer(), watching_stages(hold), ThreadPoolExecutor(2) as threads:
        try:
            first = threads.submit(open_and_close, older)
            assert is_committing.wait(60)
            second = threads.submit(
                lambda: DurableEngine(older, busy_timeout_ms=500, upgrade=may_upgrade).close()
            )
            wait_until(lambda: "waiting for another program" in caplog.text or second.done())
            assert not second.done(), second.exception()
        finally:
            may_commit.set()
        second.result()
        assert first.result()


def test_a_large_store_is_left_to_the_command(older, newer, monkeypatch, capsys):
    monkeypatch.setattr(upgrade_rules, "MAX_BYTES_AT_OPENING", 1000)
    before = dump(older)
    with newer():
        with pytest.raises(StoreNeedsUpgrade, match=r"up to 1\.0 kB") as refused:
            DurableEngine(older)
        assert dump(older) == before
        assert run_command(capsys, *advice_of(refused.value)).code == 0
        assert open_and_close(older) == ()


def test_an_upgrade_that_is_killed_at_any_stage_leaves_the_older_store(older, server, tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    release = NextRelease(older, folder, ADD_COLOUR + REWRITE)
    twin = folder / "twin.db" if server is None else server.new_address()
    stages, before = [], dump(older)
    DurableEngine(twin).close()
    with release(), watching_stages(stages.append):
        DurableEngine(twin).close()
    assert stages[-1] == "committing"
    assert len(stages) > 5
    for stage in stages:
        killed = forked.run(release.command("upgrade", older, killed_at=stage), timeout=60)
        assert killed.returncode not in (0, 1, 3)
        with closing(DurableEngine(older, upgrade=False)) as engine:
            assert engine.check() == ()
        assert dump(older) == before
        assert files_beside(older) == []
    forked.run(release.command("upgrade", older), check=True, timeout=60)
    assert rows(older, "SELECT task_name, colour FROM tasks") == [("renamed", "red")]


@pytest.mark.parametrize(
    "change",
    ["ALTER TABLE tasks RENAME COLUMN completed_payload TO outcome", "ALTER TABLE tasks RENAME TO jobs"],
)
def test_a_newer_store_is_called_newer_whatever_its_tables(older, change):
    path, store = older, DurableEngine(older)
    task_id = store.spawn_task(name="job", params=None).task_id
    rows(path, change)
    rows(path, f"UPDATE state SET value = '{NEXT}' WHERE namespace = 'dura.schema' AND key = 'version'")
    with Monitor(path) as monitor:
        for call in (
            lambda: DurableEngine(path),
            lambda: DurableEngine(path, adopt=True),
            lambda: store.get_task(task_id),
            lambda: store.spawn_task(name="job", params=None),
            monitor.snapshot,
        ):
            with pytest.raises(StoreTooNew, match=f"version {NEXT}"):
                call()
    store.close()
